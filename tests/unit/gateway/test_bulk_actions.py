"""Validation, paging and authorization of the RPCs that edit jobs or act on many jobs."""

import hashlib

import pytest

from anvilmq_broker.gateway.auth.tokens import Caller, Tokens
from anvilmq_broker.gateway.services import bulk_actions
from anvilmq_broker.store.handlers.bulk import bulk_selection
from anvilmq_proto.v1.types_pb2 import JOB_STATE_ACTIVE, JOB_STATE_CANCELLED, JOB_STATE_WAITING
from tests.support.rules import rule
from tests.unit.gateway.samples import JOB_ID

pytestmark = rule("1.11")
QUEUE = {"queue": "q"}
JOB = {"job_id": JOB_ID}


@pytest.mark.parametrize(
    ("method", "fields", "field"),
    [
        ("UpdateJob", JOB, "data"),
        ("UpdateJob", JOB | {"data": bytes(2 << 20)}, "data"),
        ("UpdateJob", JOB | {"priority": -1}, "priority"),
        ("UpdateJob", JOB | {"lifo": True}, "lifo"),
        ("UpdateJob", JOB | {"delay_ms": 0, "run_at_ms": 5}, "run_at_ms"),
        ("UpdateJob", JOB | {"delay_ms": 0, "lease_token": "t"}, "delay_ms"),
        ("RetryJobs", {}, "filter.queue"),
        ("RetryJobs", {"filter": QUEUE, "all_queues": True}, "all_queues"),
        ("RetryJobs", {"filter": QUEUE, "limit": -1}, "limit"),
        ("RetryJobs", {"filter": QUEUE, "page_token": "x"}, "page_token"),
        ("RetryJobs", {"filter": QUEUE | {"finish_reason": 99}}, "filter.finish_reason"),
        ("RetryJobs", {"filter": QUEUE | {"states": [JOB_STATE_WAITING]}}, "filter.states[0]"),
        ("CancelJobs", {"filter": QUEUE | {"states": [JOB_STATE_CANCELLED]}}, "filter.states[0]"),
        ("CancelJobs", {"filter": {"custom_ids": ["a"]}, "all_queues": True}, "filter.queue"),
        ("CancelJobs", {"filter": QUEUE | {"custom_ids": ["a", ""]}}, "filter.custom_ids[1]"),
        ("PromoteJobs", {"filter": QUEUE | {"search": "x"}}, "filter.search"),
        ("DeleteJobs", {"filter": QUEUE}, "filter.states"),
        ("DeleteJobs", {"filter": QUEUE | {"states": [JOB_STATE_ACTIVE]}}, "filter.states[0]"),
        ("DrainQueue", {}, "queue"),
        ("CleanQueue", QUEUE, "states"),
        ("CleanQueue", QUEUE | {"states": [JOB_STATE_ACTIVE]}, "states[0]"),
        ("ObliterateQueue", QUEUE | {"confirm": "Q"}, "confirm"),
    ],
)
async def test_invalid_request_names_its_field_and_does_not_reach_the_engine(
    harness, method, fields, field
):
    error = await harness.rejection(method, **fields)
    assert (error.code, error.field) == (3, field)
    assert harness.link.sent == []


async def test_call_changes_at_most_1000_jobs_in_several_commands(harness):
    await harness.add(1_000)
    await harness.add(2)
    assert (await harness.call("DrainQueue", queue="q", dry_run=True)).removed_count == 1_002
    harness.link.sent.clear()
    first = await harness.call("DrainQueue", queue="q")
    assert (first.removed_count, first.more, len(harness.link.sent)) == (1_000, True, 4)
    await harness.add()
    last = await harness.call("DrainQueue", queue="q", page_token=first.next_page_token)
    assert (last.removed_count, last.more, last.next_page_token) == (2, False, "")


async def test_calls_without_a_token_advance_past_skipped_and_non_matching_jobs(
    harness, monkeypatch
):
    monkeypatch.setattr(bulk_selection, "MAX_SCANNED", 2)
    await harness.start_jobs(2, name="target")
    await harness.add(5)
    await harness.add(name="target")
    pages = [
        await harness.call("CancelJobs", filter=QUEUE | {"name": "target"}, limit=1)
        for _ in range(3)
    ]
    counts = [(page.signalled_count, page.cancelled_count, page.more) for page in pages]
    assert counts == [(1, 0, True), (1, 0, True), (0, 1, False)]


async def test_call_that_runs_out_of_time_returns_a_token(harness, monkeypatch):
    monkeypatch.setattr(bulk_actions, "MAX_CALL_MS", 0)
    await harness.add(2)
    first = await harness.call("ObliterateQueue", queue="q", confirm="q")
    last = await harness.call(
        "ObliterateQueue", queue="q", confirm="q", page_token=first.next_page_token
    )
    assert [(page.removed_count, page.more) for page in (first, last)] == [(0, True), (2, False)]


async def test_all_queues_covers_only_the_authorized_queues(start):
    digest = hashlib.sha256(b"x").digest()
    harness = await start(
        authenticator=Tokens({digest: Caller("shop", digest, {"admin": ["q"], "read": ["*"]})})
    )
    job_ids = await harness.add() + await harness.add(queue="other")
    await harness.call("CancelJobs", all_queues=True, metadata={"authorization": "Bearer x"})
    assert await harness.states(job_ids) == [JOB_STATE_CANCELLED, JOB_STATE_WAITING]


async def test_a_producer_can_cancel_a_list_of_custom_ids_but_not_a_whole_queue(start):
    digest = hashlib.sha256(b"x").digest()
    harness = await start(
        authenticator=Tokens({digest: Caller("shop", digest, {"produce": ["q"], "read": ["q"]})})
    )
    token, ids = {"authorization": "Bearer x"}, [str(number) for number in range(1_000)]
    for names in (ids[1:], ["kept"]):
        jobs = [{"queue": "q", "name": "job", "custom_id": name} for name in names]
        await harness.call("AddJobBulk", jobs=jobs, metadata=token)

    for job_filter in (QUEUE, {"queue": "other", "custom_ids": ["1"]}):
        assert (
            await harness.rejection("CancelJobs", filter=job_filter, metadata=token)
        ).reason == "SCOPE_MISSING"
    too_many = await harness.rejection(
        "CancelJobs", filter=QUEUE | {"custom_ids": [*ids, "kept"]}, metadata=token
    )
    assert (too_many.reason, too_many.field) == ("BATCH_TOO_LARGE", "filter.custom_ids")
    response = await harness.call("CancelJobs", filter=QUEUE | {"custom_ids": ids}, metadata=token)
    assert (response.cancelled_count, response.more) == (999, False)
    page = await harness.call(
        "ListJobs", filter=QUEUE | {"custom_ids": ["0", "1", "1", "kept"]}, metadata=token
    )
    assert [(job.custom_id, job.state) for job in page.jobs] == [
        ("kept", JOB_STATE_WAITING),
        ("1", JOB_STATE_CANCELLED),
    ]
