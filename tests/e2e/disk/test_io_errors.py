"""A write that fails on disk is never acknowledged, and the broker recovers when the disk does."""

import errno
import random

import grpc
import pytest

from tests.e2e.disk.disk import read_log
from tests.e2e.disk.recording import Recording, connect, job
from tests.support.rules import rule
from tests.support.waiting import wait_until

RETRYABLE = (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.RESOURCE_EXHAUSTED)


def try_add(client):
    try:
        return client.call(
            "Job/AddJob", job=job("retried", queue="faults", idempotency_key="once")
        )["job_id"]
    except grpc.RpcError as error:
        if error.code() not in RETRYABLE:
            raise
        return None


@rule("8")
@pytest.mark.parametrize("operation", ["write", "sync"])
@pytest.mark.parametrize("error", ["EIO", "ENOSPC"])
def test_broker_recovers_from_io_errors_without_losing_writes(tmp_path, operation, error):
    recording = Recording(tmp_path)
    with recording.broker, connect(recording.broker) as client:
        recording.work(client, rounds=2)
        recording.fault.write_text(f"{operation[0]} {getattr(errno, error)}")
        assert try_add(client) is None
        recording.fault.unlink()
        job_id = wait_until(lambda: try_add(client), interval=0.1)
        recording.acknowledge([job_id])
        recording.work(client, rounds=2)
        assert [stored["job_id"] for stored in client.jobs() if stored["queue"] == "faults"] == [
            job_id
        ]
        recording.broker.kill_all()

    operations = list(read_log(recording.log))
    assert any(recorded.kind == "e" for recorded in operations)
    for recorded in operations:
        recording.disk.apply(recorded)
    recording.disk.cut_power(tmp_path / "image", random.Random(1))
    recording.check(tmp_path / "image", recording.position)
