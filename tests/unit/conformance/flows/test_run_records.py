"""The records of FlowRuns follow their flows, and a restore marks what resources own."""

import pytest
from msgspec.structs import replace

from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.jobs import DeleteJob, RetryJob
from anvilmq_broker.domain.messages.owners import (
    ClaimDatabase,
    ListDefinitions,
    Owner,
    ReleaseDefinition,
)
from anvilmq_broker.domain.messages.run_records import ListRunRecords, RunRecord, UpdateRunRecords
from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    GetScheduler,
    SchedulerSpec,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import RunTemplate, TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.state import State
from tests.support.bundles import complete, fail, new_job
from tests.support.rules import rule
from tests.support.trees import flat, node

pytestmark = pytest.mark.usefixtures("consistent_store")

RECORD = RunRecord("shop", "refund-may", "u1", "refund", "hash")
TEMPLATE_OWNER = Owner("FlowTemplate", "shop", "refund", "t1", manager="operator")


def start_run(store):
    store.send(UpsertTemplate("refund", TemplateSpec(flat(node("pay"))), TEMPLATE_OWNER))
    return store.send(RunTemplate("refund", run_key="u1", is_reported=True)).flow


def records(store):
    return store.query(ListRunRecords("shop")).records


def restore(store):
    opening = store.reopen()
    store.store.finish_restore(opening, store.now_ms)
    store.reopen()


@rule("8.8")
def test_record_follows_its_flow_through_a_retry_and_outlives_it(store):
    store.send(UpdateRunRecords([RECORD]))
    flow = start_run(store)
    assert records(store) == [replace(RECORD, flow=flow)]
    store.settle_one(fail(store.start(), non_retryable=True))
    assert records(store)[0].state == State.FAILED
    store.send(RetryJob(flow))
    assert records(store) == [replace(RECORD, flow=flow)]
    store.settle_one(complete(store.start()))
    store.send(DeleteJob(flow))
    for outdated in (RECORD, replace(RECORD, flow=flow)):
        store.send(UpdateRunRecords([outdated]))
    finished = replace(RECORD, flow=flow, state=State.COMPLETED, finished_at_ms=store.now_ms)
    assert records(store) == [finished]


def test_flow_that_reuses_a_number_does_not_finish_a_record(store):
    flow = start_run(store)
    lost = replace(RECORD, flow=JobRef(flow.number, flow.created_ms - 1))
    store.send(UpdateRunRecords([lost]))
    store.settle_one(complete(store.start()))
    assert records(store) == [lost]


@rule("8.8")
def test_restored_record_can_be_removed_only_after_it_is_claimed(store):
    record = replace(RECORD, flow=start_run(store))
    store.send(UpdateRunRecords([record]))
    restore(store)
    store.send(UpdateRunRecords(remove=[record]))
    assert records(store) == [replace(record, is_restored=True)]
    claimed = replace(record, uid="u2")
    store.send(UpdateRunRecords([claimed]))
    store.send(UpdateRunRecords(remove=[record]))
    assert records(store) == [replace(claimed, taken_over_at_ms=store.now_ms)]
    store.send(UpdateRunRecords(remove=[claimed]))
    assert records(store) == []


@rule("8.8")
def test_older_operator_can_neither_remove_a_kept_record_nor_end_its_protection(store):
    kept = replace(RECORD, flow=start_run(store), is_kept=True)
    store.send(UpdateRunRecords([kept], replaces_kept=True))
    plain = replace(kept, is_kept=False)
    store.send(UpdateRunRecords([plain]))
    store.send(UpdateRunRecords(remove=[plain]))
    assert records(store) == [kept]
    store.send(UpdateRunRecords([plain], replaces_kept=True))
    store.send(UpdateRunRecords(remove=[plain]))
    assert records(store) == []


def test_kept_record_can_be_left_out_of_a_listing_and_found_by_name(store):
    kept = replace(RECORD, name="kept", is_kept=True, failure_reason="VersionNotApplied")
    store.send(UpdateRunRecords([RECORD, kept]))
    assert store.query(ListRunRecords("shop", excludes_kept=True)).records == [RECORD]
    assert store.query(ListRunRecords("shop", ["kept", "missing"])).records == [kept]


@rule("8.9")
def test_only_another_brokers_claim_marks_templates_and_it_never_marks_records(store):
    store.send(UpdateRunRecords([replace(RECORD, flow=start_run(store))]))

    def is_marked_after_claim(broker_uid):
        store.send(ClaimDatabase(broker_uid))
        (template,) = store.query(ListDefinitions()).definitions
        return template.owner.is_restored

    assert not is_marked_after_claim("b1")
    store.reopen()
    assert not is_marked_after_claim("b1")
    assert is_marked_after_claim("b2")
    assert not records(store)[0].is_restored


@rule("8.9")
def test_claim_after_a_restore_does_not_mark_an_applied_template_again(store):
    store.send(ClaimDatabase("b1"))
    restore(store)
    start_run(store)
    assert not store.send(ClaimDatabase("b2")).has_changed


@rule("8.9")
def test_only_a_restored_scheduler_waits_and_it_keeps_waiting_after_a_restart(store, clock):
    owner = Owner("JobScheduler", "shop", "billing", "s1", manager="operator")
    spec = SchedulerSpec(every_ms=1_000, job=new_job("billing"))
    uid = store.send(UpsertScheduler("billing", spec, owner)).scheduler.uid
    start_run(store)
    wait = ReleaseDefinition("billing", owner, awaits_resource=True)

    def fire_after(by_ms):
        clock.advance(by_ms)
        store.send(FireDue([uid], 0))
        return store.query(GetScheduler("billing")).scheduler.run_count

    store.send(wait)
    assert fire_after(1_000) == 1
    restore(store)
    assert [one.owner.is_restored for one in store.query(ListDefinitions()).definitions] == [
        True
    ] * 2
    store.send(wait)
    assert [timer.due_ms for timer in store.reopen().ticks] == [None]
    assert fire_after(5_500) == 1
    store.send(UpsertScheduler("billing", spec, replace(owner, uid="s2")))
    assert fire_after(0) == 2
