"""Each field of JobSpec takes effect by itself, however the job is created.

The fields come from the descriptor, so a new one fails here until it has an entry in OPTIONS.
"""

import asyncio

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.store import schema
from anvilmq_proto.v1 import types_pb2
from tests.support.clock import START_MS
from tests.unit.gateway.harness import ErrorDetails

HOUR = 3_600_000
LATER = START_MS + 5 * HOUR
SINGLETON = types_pb2.IDEMPOTENCY_MODE_RELEASE_ON_FINISH
BACKOFF = types_pb2.Backoff(kind="BACKOFF_KIND_FIXED", delay_ms=7, max_delay_ms=9, jitter=0.5)
BASE = {"queue": "q", "name": "n"}


def stored(field, value, **required):
    """An option that GetJob returns under the same name."""
    return {field: value, **required}, lambda job: getattr(job, field) == value


def in_policy(field, value):
    return {"policy": {field: value}}, lambda job: getattr(job.policy, field) == value


OPTIONS = {
    "queue": stored("queue", "other"),
    "name": stored("name", "other"),
    "data": stored("data", b"[1]"),
    "content_type": stored("content_type", "text/plain"),
    "headers": stored("headers", {"h": "v"}),
    "labels": stored("labels", {"l": "v"}),
    "priority": stored("priority", 7),
    "delay_ms": ({"delay_ms": HOUR}, lambda job: job.due_at_ms == job.created_at_ms + HOUR),
    "idempotency_key": stored("idempotency_key", "k"),
    "idempotency_mode": stored("idempotency_mode", SINGLETON, idempotency_key="k"),
    "group_id": stored("group_id", "g"),
    "order_key": stored("order_key", 5, group_id="g"),
    "deduplication": ({"deduplication": {"id": "d"}}, lambda job: job.deduplication_id == "d"),
    "lifo": ({"lifo": True}, lambda job: job.wait.jobs_ahead == 0),
    "run_at_ms": ({"run_at_ms": LATER}, lambda job: job.due_at_ms == LATER),
    "expires_at_ms": stored("expires_at_ms", LATER),
    "expires_after_ms": (
        {"expires_after_ms": HOUR},
        lambda job: job.expires_at_ms == job.created_at_ms + HOUR,
    ),
    "custom_id": stored("custom_id", "c"),
    "history": ({"history": {"attempts": 2}}, lambda job: job.attempt == 2),
    "policy.keep_completed": in_policy("keep_completed", 7),
    "policy.keep_failed": in_policy("keep_failed", 7),
    "policy.max_attempts": in_policy("max_attempts", 7),
    "policy.backoff": in_policy("backoff", BACKOFF),
    "policy.lease_ms": in_policy("lease_ms", HOUR),
    "policy.attempt_timeout_ms": in_policy("attempt_timeout_ms", HOUR),
    "policy.max_stalled": in_policy("max_stalled", 7),
    "policy.max_starts": in_policy("max_starts", 7),
    "policy.retain_completed_ms": in_policy("retain_completed_ms", 7),
    "policy.retain_failed_ms": in_policy("retain_failed_ms", 7),
    "policy.receipt_ttl_ms": in_policy("receipt_ttl_ms", 7),
    "policy.ignore_handler_limits": ({"policy": {"ignore_handler_limits": True}}, None),
}
"""The fields to set, and a check of the resulting job. An option that GetJob does not report has
its own check.
"""

OF_REPEATS = {"call_digest", "match_key_only"}
"""These affect only a later request. tests/unit/sdk/jobs/test_repeated_calls.py checks them."""
FIELDS = [
    *(
        field.name
        for field in types_pb2.JobSpec.DESCRIPTOR.fields
        if field.name not in {"policy", *OF_REPEATS}
    ),
    *(f"policy.{field.name}" for field in types_pb2.JobPolicy.DESCRIPTOR.fields),
]


async def add_singly(harness, specs):
    return [(await harness.call("AddJob", job=spec)).job_id for spec in specs]


async def add_in_bulk(harness, specs):
    return list((await harness.call("AddJobBulk", jobs=specs)).job_ids)


async def add_as_flow(harness, specs):
    root = {
        "job": {"queue": "parents", "name": "root"},
        "children": [{"job": spec} for spec in specs],
    }
    return [child.job_id for child in (await harness.call("AddFlow", root=root)).root.children]


async def add_by_schedule(harness, specs):
    names = [f"s{index}" for index in range(len(specs))]
    for name, spec in zip(names, specs, strict=True):
        await harness.call(
            "UpsertScheduler",
            scheduler={"name": name, "spec": {"schedule": {"every_ms": 1_000}, "job": spec}},
        )
    await harness.engine.advance(1_000)
    await harness.engine.settle()
    jobs = {job.scheduler: job.job_id for job in (await harness.call("ListJobs")).jobs}
    return [jobs[name] for name in names]


REJECTED = {
    add_singly: set(),
    add_in_bulk: set(),
    add_as_flow: {"deduplication", "history"},
    add_by_schedule: {
        "idempotency_key",
        "idempotency_mode",
        "deduplication",
        "order_key",
        "custom_id",
        "history",
        "run_at_ms",
        "expires_at_ms",
    },
}


async def takes_effect(harness, field, job_id):
    job, check = await harness.job(job_id), OPTIONS[field][1]
    if check is not None:
        return check(job)
    ((flags,),) = harness.store.database.execute(
        f"SELECT traits FROM jobs WHERE id = {ids.decode(job_id)[1]}"
    )
    return bool(flags & schema.ATTEMPTS_SOURCE and flags & schema.TIMEOUT_SOURCE)


@pytest.mark.parametrize("add", REJECTED)
@pytest.mark.parametrize("field", FIELDS)
async def test_option_affects_only_its_own_job_or_is_rejected(harness, field, add):
    specs = [BASE, BASE | OPTIONS[field][0], BASE]
    await harness.add(**BASE)
    if field in REJECTED[add]:
        with pytest.raises(Failure) as caught:
            await add(harness, specs)
        assert ErrorDetails.of(caught.value).fields[0].rpartition(".")[2] in OPTIONS[field][0]
        return
    job_ids = await add(harness, specs)
    assert [await takes_effect(harness, field, job_id) for job_id in job_ids] == [
        False,
        True,
        False,
    ]


@pytest.mark.parametrize(
    ("field", "add"),
    [
        (field, add)
        for add in REJECTED
        for field in FIELDS
        if field not in {*REJECTED[add], "delay_ms", "run_at_ms"}
    ],
)
async def test_idle_worker_gets_the_same_delivery_as_one_that_claims_later(start, field, add):
    spec = BASE | OPTIONS[field][0]

    async def deliver(is_idle):
        harness = await start()
        claim = {
            "worker": {"worker_id": "w"},
            "queues": [spec["queue"]],
            "max_jobs": 1,
            "wait_ms": 10_000,
        }
        if is_idle:
            waiting = asyncio.ensure_future(harness.call("ClaimJobs", **claim))
            await harness.engine.settle()
        await add(harness, [spec])
        (delivery,) = (
            await (waiting if is_idle else harness.call("ClaimJobs", **claim))
        ).deliveries
        delivery.ClearField("lease_token")
        return delivery

    assert await deliver(is_idle=True) == await deliver(is_idle=False)
