"""Each field of JobSpec takes effect by itself, however the job is created.

The fields come from the descriptor, so a new one fails here until it has an entry in OPTIONS.
It must then survive every route, unless REJECTED or DROPPED_BY_REDRIVE lists it. A new text field
must support a template's placeholders, unless LITERAL lists it.
"""

import asyncio

import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.flows import run_markers, template
from anvilmq_broker.domain.messages.templates import UpsertTemplate
from anvilmq_broker.domain.queues.limits import Limits
from anvilmq_broker.gateway.status import Failure
from anvilmq_broker.store import schema
from anvilmq_proto.v1 import job_service_pb2, types_pb2
from tests.support.clock import START_MS
from tests.unit.gateway.harness import ErrorDetails, Streaming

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


async def add_on_stream(harness, specs):
    async with Streaming(harness, "JobService/AddJobStream") as stream:
        stream.wire.send(job_service_pb2.AddJobStreamRequest(jobs=specs))
        return list((await stream.wire.receive()).job_ids)


def tree_of(specs):
    children = [{"key": f"n{index}", "job": spec} for index, spec in enumerate(specs)]
    return {"job": {"queue": "parents", "name": "root"}, "children": children}


def graph_of(specs):
    steps = [{"name": f"n{index}", "job": spec} for index, spec in enumerate(specs)]
    return {"graph": {"steps": steps}}


async def jobs_of_flow(harness, flow_id):
    """Return the IDs of the jobs that `tree_of` or `graph_of` describes, in the same order."""
    await harness.engine.settle()
    root = (await harness.call("GetFlow", job_id=flow_id)).root
    return [
        child.job.job_id for child in sorted(root.children, key=lambda child: child.job.node_key)
    ]


async def add_as_flow(harness, specs):
    added = await harness.call("AddFlow", root=tree_of(specs))
    return await jobs_of_flow(harness, added.flow_id)


async def add_as_graph(harness, specs):
    added = await harness.call("AddFlow", root=graph_of(specs))
    return await jobs_of_flow(harness, added.flow_id)


async def add_by_merge(harness, specs):
    parent = await harness.call("AddJob", job={"queue": "parents", "name": "root"})
    children = tree_of(specs)["children"]
    merged = await harness.call("AddFlowMerge", job_id=parent.job_id, children=children)
    return [child.job_id for child in merged.children]


async def save_template(harness, root):
    parameter = {"name": "x", "type": "PARAMETER_TYPE_STRING", "default_json": '"given"'}
    await harness.call(
        "UpsertFlowTemplate", template={"name": "t", "root": root, "parameters": [parameter]}
    )


async def run_template(harness, root):
    await save_template(harness, root)
    run = await harness.call("RunFlowTemplate", template="t")
    return await jobs_of_flow(harness, run.flow_id)


async def add_by_tree_template(harness, specs):
    return await run_template(harness, tree_of(specs))


async def add_by_graph_template(harness, specs):
    return await run_template(harness, graph_of(specs))


async def save_schedulers(harness, specs):
    names = [f"s{index}" for index in range(len(specs))]
    for name, spec in zip(names, specs, strict=True):
        await harness.call(
            "UpsertScheduler",
            scheduler={"name": name, "spec": {"schedule": {"every_ms": 1_000}, "job": spec}},
        )
    return names


async def add_by_schedule(harness, specs):
    names = await save_schedulers(harness, specs)
    await harness.engine.advance(1_000)
    await harness.engine.settle()
    jobs = {job.scheduler: job.job_id for job in (await harness.call("ListJobs")).jobs}
    return [jobs[name] for name in names]


async def add_by_trigger(harness, specs):
    names = await save_schedulers(harness, specs)
    return [(await harness.call("TriggerScheduler", name=name)).job_id for name in names]


async def fail_and_remove(harness, spec):
    """Add a job, fail it and delete it. Return the ID of its dead letter."""
    queue = spec["queue"]
    await harness.call("UpdateQueue", queue=queue, config={"dead_letter_queue": "dead"})
    (job_id,) = await add_singly(harness, [spec])
    if (await harness.job(job_id)).state == types_pb2.JOB_STATE_DELAYED:
        await harness.call("PromoteJob", job_id=job_id)
    (delivery,) = await harness.claim(queue=queue)
    await harness.settle(delivery, "FAIL", non_retryable=True, error={"message": "failed"})
    await harness.call("DeleteJob", job_id=job_id)
    letters = (await harness.call("ListJobs", filter={"queue": "dead"})).jobs
    return letters[0].job_id


NOT_IN_FLOWS = {"deduplication", "history"}
NOT_IN_TEMPLATES = {*NOT_IN_FLOWS, "order_key", "run_at_ms", "expires_at_ms"}
NOT_IN_SCHEDULES = {
    "idempotency_key",
    "idempotency_mode",
    "deduplication",
    "order_key",
    "custom_id",
    "history",
    "run_at_ms",
    "expires_at_ms",
}
REJECTED = {
    add_singly: set(),
    add_in_bulk: set(),
    add_on_stream: set(),
    add_as_flow: NOT_IN_FLOWS,
    add_by_merge: NOT_IN_FLOWS,
    add_as_graph: NOT_IN_FLOWS,
    add_by_tree_template: NOT_IN_TEMPLATES,
    add_by_graph_template: NOT_IN_TEMPLATES,
    add_by_schedule: NOT_IN_SCHEDULES,
    add_by_trigger: NOT_IN_SCHEDULES,
}
"""The routes by which a job is created, and the options that each of them rejects."""

DROPPED_BY_REDRIVE = {
    "idempotency_key",
    "idempotency_mode",
    "deduplication",
    "delay_ms",
    "run_at_ms",
    "expires_at_ms",
    "expires_after_ms",
    "lifo",
    "history",
}
"""A removed job comes back without these (rule 1.22). `dead_letters.letter_for` keeps the rest."""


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
        for add in (add_singly, add_in_bulk, add_as_flow, add_by_schedule)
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


@pytest.mark.parametrize("field", FIELDS)
async def test_redrive_of_a_removed_job_keeps_the_option_or_is_known_to_drop_it(harness, field):
    letter_id = await fail_and_remove(harness, BASE | OPTIONS[field][0])
    await harness.add(**BASE)
    redriven = await harness.call("RedriveJob", job_id=letter_id)
    is_kept = await takes_effect(harness, field, redriven.job_id)
    assert is_kept == (field not in DROPPED_BY_REDRIVE)


LITERAL = {"queue", "name", "content_type"}
"""The text fields in which a template does not replace placeholders."""
TEXT_FIELDS = [
    field.name
    for field in types_pb2.JobSpec.DESCRIPTOR.fields
    if field.name not in {*LITERAL, *OF_REPEATS}
    and (field.type in (field.TYPE_STRING, field.TYPE_BYTES) or field.is_repeated)
]


def holding(field, text):
    """Return a value for a text field that consists of this text."""
    match OPTIONS[field][0][field]:
        case bytes():
            return f'"{text}"'.encode()
        case dict():
            return {"key": text}
        case list():
            return [text]
        case _:
            return text


in_each_shape = pytest.mark.parametrize("shape", [tree_of, graph_of])


@in_each_shape
@pytest.mark.parametrize("field", TEXT_FIELDS)
async def test_template_replaces_placeholders(harness, field, shape):
    root = shape([BASE | {field: holding(field, "$(params.x)-$(run.id)")}])
    (job_id,) = await run_template(harness, root)
    job = await harness.job(job_id)
    assert getattr(job, field) == holding(field, f"given-{job.flow_id}")


@in_each_shape
@pytest.mark.parametrize("field", TEXT_FIELDS)
async def test_template_with_an_unknown_placeholder_is_rejected(harness, field, shape):
    root = shape([BASE | {field: holding(field, "$(params.misspelled)")}])
    with pytest.raises(Failure, match=rf"job\.{field}.*misspelled"):
        await save_template(harness, root)


@in_each_shape
@pytest.mark.parametrize("field", TEXT_FIELDS)
async def test_template_that_is_rendered_in_advance_gets_the_values_of_its_run(
    harness, field, shape
):
    # The engine renders a large template on another thread, with markers for these values.
    await save_template(harness, shape([BASE | {field: holding(field, "$(run.id) $(run.time)")}]))
    saved = template.Template("t", harness.link.one(UpsertTemplate).spec, "", 0, 0)
    run = template.RunValues(ids.encode(START_MS, 1), START_MS)
    marked = run_markers.mark(run)
    in_advance = template.render(saved, "", marked, Limits())
    assert run_markers.fill(in_advance, marked, run) == template.render(saved, "", run, Limits())
