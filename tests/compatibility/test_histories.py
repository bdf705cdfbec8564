"""Whatever an earlier release wrote, this one opens.

The release's own code writes random histories. An upgrade that fails must leave each of them to
that release. One that succeeds must keep every job and definition, and all work must then finish.
"""

import contextlib
import json
import os
import subprocess
import sys
from unittest import mock

import pytest

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.store.db import migrations
from anvilmq_broker.store.store import SqlStore
from tests.compatibility import history_writer, released_brokers
from tests.compatibility.history_writer import DAY_MS, QUEUE, SCHEDULERS
from tests.simulation import history
from tests.support import databases, git_history, postgres
from tests.support.rng import SeededRandom

RELEASES = (git_history.PREVIOUS_RELEASE, "bb9142bb")
"""Version 0.10.0 is included because its schedules go through the most intricate migration."""
SEEDS = int(os.environ.get("ANVILMQ_TEST_UPGRADE_SEEDS", "4"))
SEEDS_PER_TEST = 20


@pytest.fixture(scope="module", params=RELEASES)
def run_release(request, tmp_path_factory):
    """Return a function that runs the writer on a release's code."""
    checkout = tmp_path_factory.mktemp(request.param)
    path = os.pathsep.join([released_brokers.extract(request.param, checkout), str(checkout)])

    def run(command, report, locations):
        arguments = [history_writer.__file__, command, report, json.dumps(locations)]
        process = subprocess.run(
            [sys.executable, "-P", *arguments],
            env=os.environ | {"PYTHONPATH": path},
            capture_output=True,
            text=True,
            timeout=900,
        )
        assert process.returncode == 0, process.stderr

    return run


@pytest.fixture(params=range(0, SEEDS, SEEDS_PER_TEST))
def locations(request, tmp_path):
    """Map each seed of a test to an empty data directory or PostgreSQL schema."""
    seeds = range(request.param, min(request.param + SEEDS_PER_TEST, SEEDS))
    with contextlib.ExitStack() as stack:
        if databases.SELECTED == ["postgres"]:
            yield {seed: stack.enter_context(postgres.server().schema()) for seed in seeds}
        else:
            yield {seed: str(tmp_path / str(seed)) for seed in seeds}


def fail_to_upgrade(location):
    """Start a broker whose last migration fails, and return its advice."""

    def with_faulty_steps(dialect, load=migrations.load):
        steps = load(dialect)
        return (
            *steps,
            migrations.Migration(
                len(steps) + 1, "valid", ("ALTER TABLE jobs RENAME name TO title",)
            ),
            migrations.Migration(len(steps) + 2, "faulty", ("UPDATE queues SET name = NULL",)),
        )

    store = SqlStore(history_writer.open_database(location), rng=SeededRandom())
    with (
        mock.patch.object(migrations, "load", with_faulty_steps),
        pytest.raises(StartupError, match="faulty") as failure,
    ):
        store.start()
    return failure.value.message


async def check_upgrade(location, seed, now_ms, contents):
    # Another seed keeps the new lease tokens apart from the stored ones.
    world = history_writer.create_world(location, -seed - 1)
    world.clock.set_wall(now_ms)
    await world.start()
    try:
        assert await history_writer.read_contents(world) == contents
        world.check_health()
        await run_schedules(world)
        await history.finish(world)
    finally:
        await world.engine.stop()


async def run_schedules(world):
    """Let the calendar's schedules fire on two more days, and then remove them with their jobs."""
    completion = {"outcome": "SETTLE_OUTCOME_COMPLETE"}
    await world.call("SetMaintenance")
    for _ in range(2):
        await world.advance(2_000)
        await world.call("ClaimJobs", worker={"worker_id": "new"}, queues=[QUEUE], max_jobs=100)
        while world.leases:
            await world.call("SettleJobs", settlements=[world.leases.pop() | completion])
        world.clock.advance(DAY_MS)
    world.check_health()
    for name in SCHEDULERS:
        await world.call("DeleteScheduler", name=name)
    await world.call("ObliterateQueue", queue=QUEUE, confirm=QUEUE, force=True)


@pytest.mark.timeout(1_800)
async def test_random_histories_survive_a_failed_upgrade_and_a_successful_one(
    run_release, locations, tmp_path
):
    report = tmp_path / "report.json"
    run_release("write", report, locations)
    for location in locations.values():
        assert "salvage" not in fail_to_upgrade(location)
    run_release("read", report, locations)

    for seed, written in json.loads(report.read_text()).items():
        assert written["contents"]["jobs"]
        try:
            await check_upgrade(locations[int(seed)], int(seed), **written)
        except (AssertionError, StartupError) as error:
            error.add_note(f"The history has the seed {seed}.")
            raise
