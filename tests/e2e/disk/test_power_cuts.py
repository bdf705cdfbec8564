"""Acknowledged writes survive power loss. POWER_CUTS sets the number of cuts."""

import os
import random
import shutil
from functools import partial

import pytest

from tests.e2e.disk.disk import read_log
from tests.e2e.disk.recording import QUEUE, LostWrite, Recording, connect
from tests.support.broker_process import BrokerProcess
from tests.support.rules import rule

CUTS = int(os.environ.get("POWER_CUTS", "50"))


def record_and_cut(directory, durability):
    """Yield an image directory for each power cut, and a function that checks it and returns its
    active leases.
    """
    recording, rng = Recording(directory, durability), random.Random(1)
    with recording.broker, connect(recording.broker) as client:
        assert (
            client.call("System/GetServerInfo")["durability"] == f"DURABILITY_{durability.upper()}"
        )
        migrated = recording.position
        recording.work(client, rounds=15)
        recording.back_up(client)
        backed_up = recording.position
        client.call("System/SetMaintenance", enabled=True)
        client.call("System/CompactStorage")
        client.call("System/SetMaintenance", enabled=False)
        compacted = recording.position
        recording.work(client, rounds=5)
    assert recording.ticks
    operations = list(read_log(recording.log))

    # Most operations append to the write-ahead log, so each of the rarer phases gets its own share
    # of the cuts.
    cuts = set()
    for phase in (
        lambda operation: operation.position < migrated,
        lambda operation: operation.position > migrated and operation.path.name == "anvilmq.db",
        lambda operation: "backups" in operation.path.parts and operation.kind != "w",
        lambda operation: backed_up <= operation.position < compacted and operation.kind != "w",
    ):
        positions = [operation.position for operation in operations if phase(operation)]
        assert positions
        cuts.update(rng.sample(positions, min(len(positions), CUTS // 6)))
    cuts.update(
        rng.sample(
            sorted({operation.position for operation in operations} - cuts), CUTS - len(cuts)
        )
    )

    image = directory / "image"
    for operation in operations:
        if operation.position in cuts:
            recording.disk.cut_power(image / "data", rng)
            yield image, partial(recording.check, image / "data", operation.position)
            shutil.rmtree(image)
        recording.disk.apply(operation)


def finish_work(image, leases):
    with BrokerProcess(image) as broker, connect(broker) as client:
        client.call("Scheduler/DeleteScheduler", name="fast", allow_missing=True)
        while leases := leases or client.claim(QUEUE, max_jobs=50):
            client.settle(leases.pop())
        assert [
            job
            for job in client.jobs()
            if job["queue"] == QUEUE and job["state"] != "JOB_STATE_COMPLETED"
        ] == []


@rule("8")
@pytest.mark.timeout(300 + 2 * CUTS)
def test_power_cuts_lose_no_acknowledged_write(tmp_path):
    for count, (image, check) in enumerate(record_and_cut(tmp_path, "full"), start=1):
        leases = check()
        if count % (CUTS // 5) == 0:
            finish_work(image, leases)
    assert count == CUTS


@pytest.mark.timeout(300 + 2 * CUTS)
def test_relaxed_durability_loses_writes_but_stays_consistent(tmp_path):
    losses = []
    for _, check in record_and_cut(tmp_path, "relaxed"):
        try:
            check()
        except LostWrite as error:  # The database has passed its integrity checks by then.
            losses.append(str(error))
    assert any("jobs" in loss for loss in losses)
