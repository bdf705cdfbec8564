"""Runs the first seeds of the simulation, and checks that they use the whole API. `make simulation`
runs 5,000.
"""

import pytest

from anvilmq_broker.store.handlers.graphs import slots
from anvilmq_broker.store.handlers.retries import retry_slots
from anvilmq_proto.v1.types_pb2 import JobPolicy, JobSpec
from tests.simulation import history, procedures
from tests.support import databases
from tests.unit.gateway.harness import PATHS

NEED_BACKUP_MANAGER = {"CreateBackup", "CompactStorage", "ListBackups", "VerifyBackup"}
MOST_HISTORIES = 144
FEWEST_HISTORIES = 48


async def run(seeds, database="memory"):
    calls = []
    for seed in seeds:
        try:
            await history.run(seed, database, calls)
        except AssertionError as error:
            error.add_note(
                f'Run `make simulation ARGS="--first {seed} --seeds 1 --calls"` to see the history.'
            )
            raise
    return calls


def seeds_from(likely_seed):
    """Return the seeds that must find a planted fault. Starting with one that is known to find it
    only saves time.
    """
    return [*range(likely_seed, 160), *range(likely_seed)]


def features():
    """Return everything that the histories must use."""
    methods = {name for name, path in PATHS.items() if path.startswith("/anvilmq.")}
    return {
        *methods,
        *procedures.NAMES,
        "fail_over",
        "overrun",
        "blocked: CleanupDeferred",
        *(f"job: {name}" for name in JobSpec.DESCRIPTOR.fields_by_name),
        *(f"policy: {name}" for name in JobPolicy.DESCRIPTOR.fields_by_name),
    }


def features_used(calls):
    for method, fields, rejection in calls:
        if rejection and method not in NEED_BACKUP_MANAGER:
            continue
        yield method
        yield f"blocked: {fields.get('blocked', {}).get('reason')}"
        if method == "AddJob":
            yield from (f"job: {name}" for name in fields["job"])
            yield from (f"policy: {name}" for name in fields["job"]["policy"])


@pytest.mark.timeout(2_400)
async def test_random_histories_use_every_rpc_and_job_option_without_a_fault():
    unused = features()
    for seed in range(MOST_HISTORIES):
        if seed < FEWEST_HISTORIES or unused:
            unused -= set(features_used(await run([seed])))
    assert unused == set()


def _grant_without_counting_holders(tx, slot, _limits):
    waiters = [number for number, *_ in tx.db.run("first_slot_waiters", slot, 1)]
    if waiters:
        tx.db.run_each("grant_slots", waiters)
    return set(waiters)


def _release_without_granting(tx, graphs):
    if graphs:
        tx.db.run_each("delete_slots", graphs)


def _release_before_jobs_stop(tx):
    ended, tx.staged.ended_watches = sorted(tx.staged.ended_watches), set()
    slots.release(tx, [graph for graph, _ in tx.db.run_each("slots_watching", ended)])


@pytest.mark.parametrize(
    ("name", "fault", "message", "likely_seed"),
    [
        ("_grant", _grant_without_counting_holders, "started beside", 1),
        ("release", _release_without_granting, "although there is room", 1),
        ("release_finished", _release_before_jobs_stop, "started beside", 18),
    ],
)
async def test_random_histories_find_a_fault_in_the_slots(
    monkeypatch, name, fault, message, likely_seed
):
    monkeypatch.setattr(slots, name, fault)
    with pytest.raises(AssertionError, match=message):
        await run(seeds_from(likely_seed))


async def test_random_histories_find_a_called_graph_that_restarts_without_its_slot(monkeypatch):
    monkeypatch.setattr(
        retry_slots, "_cannot_wait", lambda job: job.level > 1 and not job.graph_flags
    )
    with pytest.raises(AssertionError, match="without their run's slot"):
        await run(seeds_from(15))


async def test_random_histories_on_a_persistent_database():
    assert await run(range(4), databases.SELECTED[-1])
