"""A template can limit its concurrent runs."""

import asyncio
import json

import pytest

from anvilmq_broker.domain.state import FinishReason, State, WaitReason
from tests.support import restores
from tests.support.bundles import QUEUE
from tests.support.graphs import root, step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import child, fail_by_call, places, run, team_gateway


async def store(api, template="migrate", **concurrency):
    await api.put_template(
        template, step("work"), finally_steps=[step("unlock")], concurrency=concurrency
    )


@rule("9.14")
async def test_runs_start_in_order_after_the_previous_clean_up(api):
    await store(api)
    runs = [await run(api) for _ in range(3)]
    assert await places(api, *runs) == [0, 1, 2]
    assert api.metric("anvilmq_template_runs_waiting") == {("migrate",): 2}
    for flow_id in runs:
        for name in ("work", "unlock"):
            await api.restart()
            (delivery,) = await api.claim(10, QUEUE)
            assert (delivery.name, (await api.job(delivery.job_id)).flow_id) == (name, flow_id)
            await api.settle(delivery)
    assert api.store.export()["slots"] == []


async def test_waiting_run_and_its_steps_name_the_holder(api):
    await store(api, timeout_ms=5_000)
    holder, waiter = await run(api), await run(api)
    job, now_ms = await api.job(waiter), api.clock.wall_ms()
    assert (job.wait.holder_job_id, job.wait.until_at_ms, job.started_at_ms) == (
        holder,
        now_ms + 5_000,
        0,
    )
    assert (await api.job((await child(api, waiter, "work")).job_id)).wait == job.wait
    assert (await api.call("GetFlow", job_id=waiter)).root.job.wait == job.wait


@rule("9.14")
async def test_only_the_first_waiter_can_start_and_it_uses_its_own_limit(api):
    await store(api, "alone", name="schema")
    await store(api, "pair", name="schema", limit=2)
    await store(api, "schema")
    runs = [await run(api, name) for name in ("pair", "alone", "pair", "pair", "schema")]
    assert await places(api, *runs) == [0, 1, 2, 3, 0]
    await api.call("CancelFlow", flow_id=runs[1])
    assert await places(api, *runs) == [0, 0, 0, 1, 0]


async def test_each_key_has_its_own_slots(api):
    template = {"name": "migrate", "root": root(step("work")), "parameters": [{"name": "database"}]}
    await api.call(
        "UpsertFlowTemplate", template=template | {"concurrency": {"key": "$(params.database)"}}
    )
    assert await places(api, *[await run(api, database=name) for name in "aba"]) == [0, 0, 1]
    error = await api.rejection(
        "RunFlowTemplate", template="migrate", parameters_json=json.dumps({"database": "x" * 2_000})
    )
    assert error.message.startswith("concurrency.key: its values must total at most 1024 bytes")


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"concurrency": {"key": "$(params.typo)"}}, "concurrency.key: unknown"),
        ({"concurrency": {"limit": 1_001}}, "concurrency.limit: must be"),
        ({"concurrency": {"name": "two words"}}, "concurrency.name: must"),
        (
            {"concurrency": {}, "root": {"job": {"queue": QUEUE, "name": "job"}}},
            "applies only to a graph",
        ),
    ],
)
async def test_invalid_limit_is_rejected(api, fields, message):
    template = {"name": "migrate", "root": root(step("work"))} | fields
    assert message in (await api.rejection("UpsertFlowTemplate", template=template)).message


@rule("9.14")
async def test_cancelled_run_holds_its_slot_until_its_step_has_stopped(api):
    await api.put_template("migrate", step("work"), concurrency={})
    first, second = await run(api), await run(api)
    (stopping,) = await api.claim(10, QUEUE)
    await api.call("CancelFlow", flow_id=first)
    await api.restart()
    assert (await api.job(first)).state == State.CANCELLED
    assert (await api.job(second)).wait.holder_job_id == stopping.job_id
    await api.settle(stopping, "FAIL")
    assert await api.work() == ["work"]


async def test_slot_is_held_until_a_job_that_a_step_added_has_completed(api):
    await api.put_template("migrate", step("work"), concurrency={})
    first, second = await run(api), await run(api)
    (parent,) = await api.claim(10, QUEUE)
    lease = {"job_id": parent.job_id, "lease_token": parent.lease_token}
    await api.call(
        "AddFlowMerge",
        lease=lease,
        children=[{"key": "extra", "job": {"queue": QUEUE, "name": "extra"}}],
    )
    await api.settle(parent, "FAIL", non_retryable=True)
    assert ((await api.job(first)).state, await places(api, second)) == (State.FAILED, [1])
    assert await api.work() == ["extra", "work"]


async def test_deleting_the_holder_frees_its_slot(api):
    await store(api)
    runs = [await run(api) for _ in range(3)]
    await api.claim(10, QUEUE)
    for flow_id in runs[1::-1]:
        await api.call("DeleteJob", job_id=flow_id, force=True)
    assert await api.work() == ["work", "unlock"]


@pytest.mark.parametrize(
    ("ending", "state", "reason"),
    [
        ("CancelFlow", State.CANCELLED, FinishReason.CANCEL_REQUESTED),
        ("CancelJob", State.CANCELLED, FinishReason.CANCEL_REQUESTED),
        ("timeout", State.FAILED, FinishReason.SLOT_TIMEOUT),
    ],
)
async def test_waiting_run_ends_without_clean_up_and_can_be_retried(api, ending, state, reason):
    steps = step("work", optional=True), step("then", "work")
    await api.put_template(
        "migrate", *steps, finally_steps=[step("unlock")], concurrency={"timeout_ms": 5_000}
    )
    await run(api)
    waiter = await run(api)
    if ending == "timeout":
        await api.engine.advance(5_000)
    else:
        await api.call(ending, **{"flow_id" if ending == "CancelFlow" else "job_id": waiter})
    job = await api.job(waiter)
    assert (job.state, job.finish_reason) == (state, reason)
    assert await api.work() == ["work", "then", "unlock"]
    await api.call("RetryFlow", flow_id=waiter)
    assert await api.work() == ["work", "then", "unlock"]


@rule("9.14")
async def test_by_default_a_run_waits_for_a_year_and_a_nested_run_for_a_day(api):
    day_ms = 86_400_000
    await store(api)
    await run(api)
    waiter = await run(api)
    outer = await api.add_graph(step("inner", template="migrate"), step("other"))
    await api.engine.advance(day_ms + 1_000)
    assert (await child(api, outer, "inner")).finish_reason == FinishReason.SLOT_TIMEOUT
    job = await api.job(waiter)
    assert job.state == State.WAITING_CHILDREN
    assert job.wait.until_at_ms == job.created_at_ms + 365 * day_ms


async def test_deadline_begins_with_the_slot(api):
    await api.put_template("holder", step("hold"), concurrency={"name": "schema"})
    await api.put_template(
        "migrate", step("work"), timeout_ms=1_000, concurrency={"name": "schema"}
    )
    holder, waiter = await run(api, "holder"), await run(api)
    await api.engine.advance(10_000)
    await api.call("CancelFlow", flow_id=holder)
    assert (await api.job(waiter)).expires_at_ms == api.clock.wall_ms() + 1_000


@rule("9.14")
async def test_retry_goes_to_the_end_of_the_line(api):
    await store(api)
    failed = await run(api)
    await api.work(fail=["work"])
    others = [await run(api), await run(api)]
    await api.call("RetryFlow", flow_id=failed)
    assert await places(api, *others, failed) == [0, 1, 2]
    assert await api.work() == ["work", "unlock"] * 3


async def test_items_of_a_loop_take_turns_and_name_their_slot(api):
    await store(api)
    await api.put_template(
        "outer", step("each", template="migrate", for_each=[1, 2]), concurrency={}
    )
    outer, holders = await run(api, "outer"), []
    for name in ("work", "unlock") * 2:
        (delivery,) = await api.claim(10, QUEUE)
        assert delivery.name == name
        holders.append({key: value for key, value in delivery.headers.items() if value != outer})
        assert len(delivery.headers) == 2
        await api.settle(delivery)
    assert holders[0] == holders[1] != holders[2] == holders[3]
    assert (
        holders[0].keys() == holders[2].keys() == {"anvilmq-slot-2346a5062dbf865fda396921342dad97"}
    )


async def test_cancelling_a_flow_skips_only_the_clean_up_of_its_waiting_template(api):
    await store(api)
    await run(api)
    (running,) = await api.claim(10, QUEUE)
    outer = await api.add_graph(step("inner", template="migrate"), finally_steps=[step("report")])
    await api.call("CancelFlow", flow_id=outer)
    assert await api.work() == ["report"]
    await api.settle(running)
    assert await api.work() == ["unlock"]


async def test_waiting_template_leaves_the_line_when_its_dependency_is_retried(api):
    await store(api)
    await run(api)
    await api.claim(10, QUEUE)
    outer = await api.add_graph(step("first"), step("inner", "first", template="migrate"))
    await api.work()
    last = await run(api)
    await api.call("RetryJob", job_id=(await child(api, outer, "first")).job_id, force=True)
    assert await places(api, last) == [1]
    await api.work()
    assert await places(api, last, (await child(api, outer, "inner")).job_id) == [1, 2]


@pytest.mark.parametrize("is_call", [False, True])
async def test_run_that_needs_the_slot_of_an_enclosing_run_fails_at_once(api, is_call):
    await store(api, name="schema")
    outer = step("inner") if is_call else step("inner", template="migrate")
    await api.put_template("outer", outer, concurrency={"name": "schema"})
    inner = (await child(api, await run(api, "outer"), "inner")).job_id
    if is_call:
        inner = await api.call_child((await api.claim(1, QUEUE))[0], template={"name": "migrate"})
    job = await api.job(inner)
    assert job.finish_reason == FinishReason.INVALID_INPUT
    assert "it needs the same slot as a run that contains or calls it" in job.finish_message


@pytest.mark.parametrize(
    ("policy", "waiting"), [("ALLOW", 3), ("FORBID", 1), ("COALESCE", 1), ("REPLACE", 1)]
)
async def test_scheduler_treats_a_waiting_run_as_unfinished_and_not_started(api, policy, waiting):
    await store(api)
    await run(api)
    spec = {"flow": {"template": "migrate"}, "schedule": {"every_ms": 10_000, "limit": 3}}
    spec["concurrency_policy"] = f"CONCURRENCY_POLICY_{policy}"
    await api.call("UpsertScheduler", scheduler={"name": "nightly", "spec": spec})
    for _ in range(40):
        await api.engine.advance(1_000)
    assert api.metric("anvilmq_template_runs_waiting") == {("migrate",): waiting}


async def test_restricted_token_cannot_share_slots_or_see_a_holder_in_another_queue(api):
    team, token = await team_gateway(api, "team")
    work = step("work", job={"queue": "team"})
    template = {"name": "own", "root": root(work), "concurrency": {"name": "schema"}}
    error = await team.rejection("UpsertFlowTemplate", metadata=token, template=template)
    assert error.reason == "SCOPE_MISSING"
    assert "authorized for every queue" in error.message
    await api.call("UpsertFlowTemplate", template=template)
    await store(api, name="schema")
    await run(api)
    waiter = await run(api, "own")
    job = (await team.call("GetJob", metadata=token, job_id=waiter)).job
    tree = (await team.call("GetFlow", metadata=token, job_id=waiter)).root
    assert (job.wait.reason, job.wait.holder_job_id, tree.job.wait) == (
        WaitReason.SLOT,
        "",
        job.wait,
    )


async def test_wait_does_not_expire_during_a_restore_hold(api, monkeypatch):
    await store(api, timeout_ms=5_000)
    holder, waiter = await run(api), await run(api)
    restores.start_on_hold(monkeypatch)
    await api.restart()
    await api.engine.advance(60_000)
    await api.call("CancelFlow", flow_id=holder, force=True)
    await api.call("ResumeBroker")
    assert await api.work() == ["work", "unlock"]
    assert (await api.job(waiter)).state == State.COMPLETED


@rule("8.7")
async def test_waits_have_no_deadline_during_a_restore_hold(api, monkeypatch):
    graph = root(step("approve", signal=5_000), step("work", "approve"), timeout_ms=5_000)
    template = {"name": "migrate", "root": graph, "concurrency": {"timeout_ms": 5_000}}
    await api.call("UpsertFlowTemplate", template=template)
    holder, waiter = await run(api), await run(api)
    restores.start_on_hold(monkeypatch)
    await api.restart()
    await api.engine.advance(60_000)
    approval = (await child(api, holder, "approve")).job_id
    jobs = [await api.job(job_id) for job_id in (holder, approval, waiter)]
    jobs.append((await api.call("GetFlow", job_id=waiter)).root.job)
    reasons = [WaitReason.STEPS, WaitReason.APPROVAL, WaitReason.SLOT, WaitReason.SLOT]
    assert [(job.wait.reason, job.wait.until_at_ms) for job in jobs] == [
        (reason, 0) for reason in reasons
    ]


async def test_large_template_uses_the_real_time_of_each_run_as_its_key(api):
    template = {
        "name": "large",
        "root": root(step("work", data="x" * 20_000)),
        "concurrency": {"key": "$(run.time)"},
    }
    await api.call("UpsertFlowTemplate", template=template)
    first = await run(api, "large")
    await api.engine.advance(1_000)
    assert await places(api, first, await run(api, "large"), await run(api, "large")) == [0, 0, 1]


@rule("9.14")
async def test_retention_keeps_a_nested_run_until_the_jobs_that_it_called_have_finished(api):
    brief = {"policy": {"retain_completed_ms": 1}}
    await api.put_template("migrate", step("work", job=brief), concurrency={})
    outer = await api.add_graph(step("inner", template="migrate"))
    (caller,) = await api.claim(10, QUEUE)
    lease = {"job_id": caller.job_id, "lease_token": caller.lease_token}
    for key in "ab":
        called = {"key": key, "job": {"queue": "slow", "name": key}}
        await api.call("AddFlowMerge", lease=lease, call=True, children=[called])
    await api.settle(caller)
    waiter = await run(api)
    await api.engine.advance(60_000)
    assert (await api.job(outer)).state == State.COMPLETED
    await api.restart()
    for place in (1, 0):
        await api.settle(*await api.claim(1, "slow"))
        assert await places(api, waiter) == [place]
    await api.engine.advance(60_000)
    assert (await api.rejection("GetJob", job_id=caller.job_id)).reason == "JOB_NOT_FOUND"


async def fail_by_child(api, *, is_call):
    """Fail the next step because of a job that its handler has called or added."""
    (parent,) = await api.claim(1, QUEUE)
    lease = {"job_id": parent.job_id, "lease_token": parent.lease_token}
    extra = {"key": "extra", "job": {"queue": "other", "name": "extra"}}
    await api.call("AddFlowMerge", lease=lease, call=is_call, children=[extra])
    await api.work(fail=["extra"], queue="other")
    if is_call:
        failure = {
            "kind": "CHECKPOINT_KIND_CALL",
            "name": "extra",
            "status": "CHECKPOINT_STATUS_FAILED",
        }
        await api.call("SaveSteps", steps=[lease | failure | {"error": {"message": "failed"}}])
    await api.settle(parent, "FAIL", non_retryable=True, discarded_failures=["extra"] * is_call)
    return parent.job_id


@rule("9.14")
@pytest.mark.parametrize("is_call", [False, True])
async def test_retry_that_would_start_a_handlers_job_without_the_slot_is_rejected(api, is_call):
    await api.put_template("migrate", step("work"), concurrency={})
    failed = await run(api)
    step_id = await fail_by_child(api, is_call=is_call)
    await run(api)
    for rpc, target in (("RetryFlow", {"flow_id": failed}), ("RetryJob", {"job_id": step_id})):
        error = await api.rejection(rpc, **target)
        assert error.reason == "JOB_STATE"
        assert "concurrency slot" in error.message
    await api.call("RetryJobs", filter={"queue": QUEUE, "states": ["JOB_STATE_FAILED"]})
    assert (await api.work(queue="other"), await api.work()) == ([], ["work"])
    await api.call("RetryFlow", flow_id=failed)
    assert await places(api, await run(api)) == [1]
    assert await api.work(queue="other") == ["extra"]


async def test_step_whose_call_failed_can_be_restarted_while_the_slot_is_taken(api):
    await api.put_template("migrate", step("work"), concurrency={})
    failed = await run(api)
    step_id = await fail_by_child(api, is_call=True)
    await run(api)
    await api.call("RetryJob", job_id=step_id, restart=True)
    assert (await places(api, failed), await api.work(queue="other")) == ([1], [])


async def test_items_that_share_a_slot_do_not_repeat_their_calls_together(api):
    await api.put_template("migrate", step("work"), concurrency={})
    outer = await api.add_graph(step("each", template="migrate", for_each=[1, 2]))
    steps = [await fail_by_child(api, is_call=True) for _ in range(2)]
    assert (await api.rejection("RetryFlow", flow_id=outer)).reason == "JOB_STATE"
    await api.call("RetryJob", job_id=steps[0])
    assert await api.work(queue="other") == ["extra"]


@rule("9.14")
async def test_retry_that_would_start_a_called_graph_without_the_slot_is_rejected(api):
    await api.put_template("apply", step("alter", job={"queue": "other"}))
    await api.put_template("migrate", step("work"), concurrency={})
    failed = await run(api)
    (caller,) = await api.claim(1, QUEUE)
    await api.call_child(caller, template={"name": "apply"})
    await api.work(fail=["alter"], queue="other")
    await fail_by_call(api, caller)
    await run(api)
    assert "concurrency slot" in (await api.rejection("RetryFlow", flow_id=failed)).message
    assert await api.work(queue="other") == []


async def reopen_called_graph(api):
    """Fail a run through a graph that its step called, and retry only one of that graph's two
    steps. Return the IDs of the run and of the other step.
    """
    steps = [step(name, job={"queue": name}) for name in ("alter", "index")]
    await api.put_template("apply", *steps)
    await api.put_template("migrate", step("work"), concurrency={})
    failed = await run(api)
    (caller,) = await api.claim(1, QUEUE)
    await api.call_child(caller, template={"name": "apply"})
    for name in ("alter", "index"):
        await api.work(fail=[name], queue=name)
    await fail_by_call(api, caller)
    (alter,) = await api.stored(queue="alter", name="alter")
    (index,) = await api.stored(queue="index", name="index")
    await api.call("RetryJob", job_id=alter.job_id)
    return failed, index.job_id


@rule("9.14")
async def test_retry_that_would_start_a_step_of_an_unfinished_called_graph_needs_the_slot(api):
    failed, _ = await reopen_called_graph(api)
    await run(api)
    assert "concurrency slot" in (await api.rejection("RetryFlow", flow_id=failed)).message
    assert await api.work(queue="index") == []
    assert await api.work() == ["work"]
    await api.call("RetryFlow", flow_id=failed)
    assert await places(api, await run(api)) == [1]
    assert await api.work(queue="index") == ["index"]


async def test_step_with_an_unfinished_called_graph_can_be_restarted_while_the_slot_is_taken(api):
    failed, _ = await reopen_called_graph(api)
    await run(api)
    await api.call("RetryJob", job_id=(await child(api, failed, "work")).job_id, restart=True)
    assert await places(api, failed) == [1]
    assert await api.work(queue="index") == []


@rule("9.14")
async def test_step_of_an_unfinished_called_graph_that_is_itself_retried_gets_a_warning(api):
    _, step_id = await reopen_called_graph(api)
    await run(api)
    (warning,) = (await api.call("RetryJob", job_id=step_id)).warnings
    assert "runs without a slot of template 'migrate'" in warning
    assert await api.work(queue="index") == ["index"]


@rule("9.14")
@pytest.mark.parametrize(("first_limit", "expected_places"), [(None, [1, 0]), ({}, [0, 1])])
async def test_run_that_is_retried_while_a_step_stops_waits_only_if_it_had_no_slot(
    api, first_limit, expected_places
):
    steps = [step("slow"), step("other", job={"queue": "other"})]
    await api.put_template("migrate", *steps, concurrency=first_limit)
    cancelled = await run(api)
    (stopping,) = await api.claim(1, QUEUE)
    await api.call("CancelFlow", flow_id=cancelled)
    await api.put_template("migrate", step("slow"), concurrency={})
    later = await run(api)
    await api.call("RetryJob", job_id=(await child(api, cancelled, "other")).job_id)
    assert await places(api, cancelled, later) == expected_places
    assert (await api.job(stopping.job_id)).state == State.ACTIVE
    assert await api.work(queue="other") == ([] if first_limit is None else ["other"])


@rule("9.14")
async def test_retries_in_one_transaction_do_not_share_one_free_slot(api):
    await api.put_template("migrate", step("work"), concurrency={})
    failed = []
    for _ in range(2):
        failed.append(await run(api))
        await fail_by_child(api, is_call=True)
    await asyncio.gather(
        *(api.call("RetryFlow", flow_id=flow_id) for flow_id in failed), return_exceptions=True
    )
    assert await api.work(queue="other") == ["extra"]


@rule("9.14")
@pytest.mark.parametrize("rpc", ["RetryJob", "RetryJobs"])
async def test_called_job_that_is_itself_retried_runs_without_a_slot_and_gets_a_warning(api, rpc):
    await api.put_template("migrate", step("work"), concurrency={})
    await run(api)
    await fail_by_child(api, is_call=True)
    await run(api)
    (extra,) = await api.stored(queue="other")
    target = {"job_id": extra.job_id} if rpc == "RetryJob" else {"filter": {"queue": "other"}}
    (warning,) = (await api.call(rpc, **target)).warnings
    assert "runs without a slot of template 'migrate'" in warning
    assert await api.work(queue="other") == ["extra"]


async def test_filter_retries_the_callers_that_fit_and_skips_the_rest(api):
    await api.put_template("migrate", step("work"), concurrency={})
    for _ in range(2):
        await api.call("AddJob", job={"queue": "callers", "name": "caller"})
        (caller,) = await api.claim(1, "callers")
        await api.call_child(caller, template={"name": "migrate"})
        await fail_by_child(api, is_call=True)
        await fail_by_call(api, caller)
    await api.call("AddJob", job={"queue": "callers", "name": "plain"})
    await api.work(fail=["plain"], queue="callers")
    response = await api.call("RetryJobs", filter={"queue": "callers"})
    assert (response.retried_count, response.skipped_count) == (2, 1)
    assert "concurrency slot" in response.skip_reasons["JOB_STATE"]
    assert await api.work(queue="other") == ["extra"]


@rule("9.14")
async def test_retry_that_gets_no_slot_keeps_the_record_of_what_failed(api):
    steps = step("lock"), step("work", "lock")
    await api.put_template(
        "migrate", *steps, finally_steps=[step("unlock")], concurrency={"timeout_ms": 5_000}
    )
    failed = await run(api)
    for outcome in ("COMPLETE", "FAIL", "FAIL"):
        await api.settle(
            *await api.claim(1, QUEUE), outcome, error={"type": "Busy", "message": "try later"}
        )
    await run(api)
    await api.call("RetryFlow", flow_id=failed)
    await api.engine.advance(5_000)
    did_not_start = "the retry did not start, because no slot became free within the template's concurrency timeout"
    assert (await api.job(failed)).finish_message == (
        f"{did_not_start}; clean-up is still owed: 'unlock'; step 'work' had failed (and 1 more): Busy: try later"
    )
    assert (
        await child(api, failed, "work")
    ).finish_message == f"{did_not_start}; the step had failed: Busy: try later"
    await api.work()
    await api.call("RetryFlow", flow_id=failed, done_step="work")
    assert await api.work() == ["unlock"]


async def start_cleanup_behind_a_holder(api, *other_steps):
    """Return a holder's running step, and a flow that has 4 of its 5 seconds left when its clean-up
    joins the line.
    """
    await api.put_template("destroy", step("destroy"), concurrency={"timeout_ms": 20_000})
    await run(api, "destroy")
    (holder,) = await api.claim(1, QUEUE)
    cleanups = [step("report"), step("undo", "report", template="destroy"), *other_steps]
    flow_id = await api.add_graph(step("test"), finally_steps=cleanups, finally_timeout_ms=5_000)
    await api.settle(*await api.claim(1, QUEUE))
    (report,) = await api.claim(1, QUEUE)
    await api.engine.advance(1_000)
    await api.settle(report)
    return holder, flow_id


@rule("9.11")
async def test_clock_of_clean_up_stops_while_it_waits_for_a_slot(api):
    holder, flow_id = await start_cleanup_behind_a_holder(api)
    await api.engine.advance(15_000)
    await api.restart()
    await api.settle(holder)
    assert (await api.job(flow_id)).expires_at_ms == api.clock.wall_ms() + 4_000
    assert (await api.work(), await api.states([flow_id])) == (["destroy"], [State.COMPLETED])


@rule("9.11")
async def test_clock_of_clean_up_runs_while_another_clean_up_step_does(api):
    _, flow_id = await start_cleanup_behind_a_holder(api, step("notify", job={"queue": "other"}))
    await api.engine.advance(4_000)
    job = await api.job(flow_id)
    assert (
        job.finish_message
        == "clean-up exceeded its time limit while it was waiting for a concurrency slot"
    )


@rule("9.11")
async def test_clock_of_clean_up_stops_for_one_slot_timeout_in_total(api):
    holder, flow_id = await start_cleanup_behind_a_holder(
        api, step("again", "undo", template="destroy")
    )
    await run(api, "destroy")
    await api.engine.advance(15_000)
    await api.settle(holder)
    await api.settle(*await api.claim(1, QUEUE))
    await api.engine.advance(8_900)
    assert await api.states([flow_id]) == [State.WAITING_CHILDREN]
    await api.engine.advance(100)
    assert (await api.job(flow_id)).finish_reason == FinishReason.CLEANUP_FAILED


@rule("9.11")
@pytest.mark.parametrize(
    "other", [step("notify"), step("confirm", signal=0)], ids=["job", "approval"]
)
async def test_clock_of_clean_up_runs_while_another_clean_up_step_has_started(api, other):
    await api.put_template("destroy", step("destroy", job={"queue": "other"}), concurrency={})
    await run(api, "destroy")
    cleanups = [step("report"), step("undo", "report", template="destroy"), other]
    flow_id = await api.add_graph(step("test"), finally_steps=cleanups, finally_timeout_ms=5_000)
    await api.settle(*await api.claim(1, QUEUE))
    report, *_ = await api.claim(2, QUEUE)
    await api.settle(report)
    await api.engine.advance(5_100)
    assert (await api.job(flow_id)).finish_reason == FinishReason.CLEANUP_FAILED


@rule("9.14")
async def test_retry_that_cannot_wait_does_not_overtake_a_waiter(api):
    await api.put_template("wide", step("work"), concurrency={"name": "db", "limit": 3})
    await api.put_template("narrow", step("work"), concurrency={"name": "db", "limit": 1})
    failed = await run(api, "wide")
    await fail_by_child(api, is_call=True)
    await run(api, "wide")
    waiter = await run(api, "narrow")
    assert await places(api, waiter) == [1]
    assert (await api.rejection("RetryFlow", flow_id=failed)).reason == "JOB_STATE"
    assert await api.work(queue="other") == []


@rule("9.14")
async def test_run_that_started_while_the_limit_was_removed_can_retry_a_call(api):
    steps = step("work"), step("approve", signal=0)
    await api.put_template("migrate", *steps, concurrency={})
    await run(api)
    await api.work()
    await run(api)
    await api.put_template("migrate", *steps)
    await api.engine.advance(1_000)
    await api.put_template("migrate", *steps, concurrency={})
    step_id = await fail_by_child(api, is_call=True)
    await api.call("RetryJob", job_id=step_id)
    assert await api.work(queue="other") == ["extra"]


@rule("9.14")
async def test_cancelling_a_step_of_a_waiting_run_keeps_its_place_and_its_deadline(api):
    await api.put_template("migrate", step("work"), step("extra"), concurrency={})
    await run(api)
    waiter = await run(api)
    deadline_ms = (await api.job(waiter)).expires_at_ms
    await api.engine.advance(1_000)
    await api.call("CancelJob", job_id=(await child(api, waiter, "extra")).job_id)
    assert await places(api, waiter) == [1]
    assert (await api.job(waiter)).expires_at_ms == deadline_ms
    assert await api.work() == ["work", "extra", "work"]
