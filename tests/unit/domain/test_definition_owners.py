"""Ownership of schedulers by custom resources."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.owners import Owner
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.schedules import definitions, scheduler
from anvilmq_broker.domain.schedules.definitions import Upserted
from anvilmq_broker.domain.state import UpsertOutcome
from tests.support.clock import START_MS
from tests.support.rules import rule

OWNER = Owner("JobScheduler", "shop", "nightly", "u-1", generation=5)
SPEC = SchedulerSpec(every_ms=60_000, job=NewJob("q", "n"))


def upsert(
    stored: scheduler.Scheduler | None, owner: Owner | None, **fields: object
) -> Upserted | Rejection:
    """Upsert the same spec on behalf of `owner`."""
    command = UpsertScheduler("nightly", SPEC, owner, **fields)
    return definitions.upsert(stored, command, lambda: "uid", START_MS)


def stored(owner: Owner | None) -> scheduler.Scheduler:
    result = upsert(None, owner)
    assert isinstance(result, Upserted)
    return result.after


@rule("6.7")
def test_recreated_resource_takes_over_regardless_of_generation() -> None:
    recreated = replace(OWNER, uid="u-2", generation=1)
    result = upsert(stored(OWNER), recreated)
    assert isinstance(result, Upserted)
    assert (result.outcome, result.after.owner) == (UpsertOutcome.UNCHANGED, recreated)


@rule("6.7")
def test_older_generation_is_ignored_and_newer_is_recorded() -> None:
    older = upsert(stored(OWNER), replace(OWNER, generation=4, spec_hash="old"))
    newer = upsert(stored(OWNER), replace(OWNER, generation=6, spec_hash="new"))
    assert isinstance(older, Upserted)
    assert isinstance(newer, Upserted)
    assert (older.outcome, older.after) == (UpsertOutcome.STALE_GENERATION, stored(OWNER))
    assert (newer.outcome, newer.after.owner) == (
        UpsertOutcome.UNCHANGED,
        replace(OWNER, generation=6, spec_hash="new"),
    )


@rule("6.7")
@pytest.mark.parametrize("other", [{"kind": "Other"}, {"namespace": "other"}, {"name": "other"}])
def test_another_resource_cannot_adopt_an_owned_scheduler(other: dict[str, str]) -> None:
    rejection = upsert(stored(OWNER), replace(OWNER, **other), adopt=True)
    assert isinstance(rejection, Rejection)
    assert (rejection.reason, rejection.metadata["name"]) == ("NAME_CONFLICT", "nightly")


@rule("6.7")
def test_adoption_is_explicit_and_only_the_owner_can_edit() -> None:
    rejection, adopted = upsert(stored(None), OWNER), upsert(stored(None), OWNER, adopt=True)
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "NAME_CONFLICT"
    assert isinstance(adopted, Upserted)
    assert (adopted.outcome, adopted.after.next_tick_ms) == (
        UpsertOutcome.UPDATED,
        stored(None).next_tick_ms,
    )
    direct_edit = upsert(stored(OWNER), None)
    assert isinstance(direct_edit, Rejection)
    assert direct_edit.reason == "OWNED_BY_CRD"
