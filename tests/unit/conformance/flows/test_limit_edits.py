"""Waiting and retried runs use the concurrency limit that their template has now."""

import json

import pytest

from anvilmq_broker.domain.state import State, WaitReason
from tests.support.bundles import QUEUE
from tests.support.graphs import root, step
from tests.support.rules import rule
from tests.unit.conformance.limited_runs import child, places, run, team_gateway

pytestmark = rule("9.14")


async def store(api, concurrency, *steps, name="migrate", parameters=()):
    template = {"name": name, "root": root(*steps or [step("work")]), "parameters": parameters}
    if concurrency is not None:
        template["concurrency"] = concurrency
    return (await api.call("UpsertFlowTemplate", template=template)).template


async def failed_run(api, **parameters):
    flow_id = await run(api, **parameters)
    await api.work(fail=["work"])
    return flow_id


def slot_headers(delivery):
    return {
        name: value for name, value in delivery.headers.items() if name.startswith("anvilmq-slot-")
    }


async def test_raised_limit_starts_the_first_waiters(api):
    await store(api, {"limit": 1})
    runs = [await run(api) for _ in range(5)]
    await store(api, {"limit": 3})
    assert await places(api, *runs) == [0, 0, 0, 1, 2]


async def test_lowered_limit_stops_no_holder_and_delays_the_waiters(api):
    await store(api, {"limit": 2})
    runs = [await run(api) for _ in range(3)]
    first, second = await api.claim(10, QUEUE)
    await store(api, {"limit": 1})
    await api.settle(first)
    assert await places(api, runs[2]) == [1]
    await api.settle(second)
    assert await api.work() == ["work"]


async def test_removed_limit_releases_only_its_own_waiters_from_a_shared_line(api):
    await store(api, {"name": "schema"})
    await store(api, {"name": "schema"}, name="other")
    runs = [await run(api, name) for name in ("other", "other", "migrate", "other")]
    await store(api, None)
    assert await places(api, *runs) == [0, 1, 0, 2]
    assert len(await api.claim(10, QUEUE)) == 2


async def test_runs_of_a_deleted_template_keep_their_own_limit(api):
    await store(api, {"limit": 1})
    runs = [await run(api) for _ in range(2)]
    await api.call("DeleteFlowTemplate", name="migrate")
    assert await places(api, *runs) == [0, 1]


@pytest.mark.parametrize(
    ("edited", "started"), [({"limit": 3, "key": "$(params.key)"}, 12), (None, 16)]
)
async def test_edit_reaches_every_line_in_steps_that_survive_a_restart(
    api, monkeypatch, edited, started
):
    monkeypatch.setattr("anvilmq_broker.store.handlers.graphs.slots._ROWS_PER_REVIEW", 6)
    monkeypatch.setattr("anvilmq_broker.store.handlers.graphs.slots._GRANTS_PER_REVIEW", 2)
    parameters = [{"name": "key"}]
    await store(api, {"key": "$(params.key)"}, parameters=parameters)
    for key in "abcd" * 4:
        await run(api, key=key)
    with monkeypatch.context() as patch:
        patch.setattr(api.store, "has_deferred_work", lambda: False)
        await store(api, edited, parameters=parameters)
        assert api.store.export()["pending_steps"]
        await api.restart()
    await api.engine.settle()
    assert len(await api.claim(100, QUEUE)) == started


async def test_nested_run_of_a_pinned_flow_uses_the_current_limit(api):
    await store(api, {"limit": 1})
    await api.put_template(
        "outer",
        step("first"),
        step("each", "first", template="migrate", for_each=[1, 2]),
        pinned=True,
    )
    await run(api, "outer")
    await store(api, {"limit": 2})
    await api.settle(*await api.claim(1, QUEUE))
    assert len(await api.claim(10, QUEUE)) == 2


@pytest.mark.parametrize("earlier", [None, {}, {"name": "old"}])
async def test_retried_run_joins_the_current_line_and_names_its_slot(api, earlier):
    steps = step("work"), step("each", "work", for_each=[1])
    await store(api, earlier, *steps)
    failed = await failed_run(api)
    await store(api, {"name": "schema"}, *steps)
    await run(api)
    (holder,) = await api.claim(10, QUEUE)
    await api.call("RetryFlow", flow_id=failed)
    await api.restart()
    assert (await places(api, failed), await api.work()) == ([1], [])
    await api.settle(holder, "FAIL")
    for name in ("work", "each"):
        (delivery,) = await api.claim(10, QUEUE)
        assert (delivery.name, slot_headers(delivery)) == (
            name,
            dict.fromkeys(slot_headers(holder), failed),
        )
        await api.settle(delivery)
    assert await api.states([failed]) == [State.COMPLETED]


async def test_retried_run_of_a_template_without_a_limit_names_no_slot(api):
    await store(api, {})
    failed = await failed_run(api)
    await store(api, None)
    await api.call("RetryFlow", flow_id=failed)
    (delivery,) = await api.claim(10, QUEUE)
    assert slot_headers(delivery) == {}


@pytest.mark.parametrize("is_nested", [False, True])
async def test_retry_renders_the_current_key_with_its_own_parameters(api, is_nested):
    await store(
        api, None, parameters=[{"name": "database"}, {"name": "dropped", "default_json": '"x"'}]
    )
    failed = []
    for database in "ab":
        if is_nested:
            await api.add_graph(step("inner", template="migrate", data={"database": database}))
        else:
            await run(api, database=database)
        (delivery,) = await api.claim(1, QUEUE)
        await api.settle(delivery, "FAIL")
        failed.append(delivery.job_id)
    await store(api, {"key": "$(params.database)-$(run.date)"}, parameters=[{"name": "database"}])
    await run(api, database="a")
    await api.claim(1, QUEUE)
    for job_id in failed:
        await api.call("RetryJob", job_id=job_id)
    assert [delivery.job_id for delivery in await api.claim(10, QUEUE)] == [failed[1]]


async def test_retry_whose_key_cannot_be_rendered_is_rejected(api):
    await store(api, None)
    failed = await failed_run(api)
    await store(api, {"key": "$(params.database)"}, parameters=[{"name": "database"}])
    rejection = await api.rejection("RetryFlow", flow_id=failed)
    assert "cannot use the current concurrency of template 'migrate'" in rejection.message
    assert "database" in rejection.message


async def test_retry_that_would_need_the_slot_of_an_enclosing_run_is_rejected(api):
    await store(api, None)
    await store(api, {"name": "schema"}, step("inner", template="migrate"), name="outer")
    failed = await run(api, "outer")
    await api.work(fail=["work"])
    await store(api, {"name": "schema"})
    assert (
        "the same slot as a run that contains"
        in (await api.rejection("RetryFlow", flow_id=failed)).message
    )


async def test_caller_who_may_not_run_the_template_keeps_the_settings_of_the_run(api):
    await store(api, None, step("work", job={"queue": "team"}))
    failed = await run(api)
    await api.work(fail=["work"], queue="team")
    await store(api, {"name": "schema"})
    await run(api)
    team, token = await team_gateway(api, "team")
    await team.call("RetryFlow", metadata=token, flow_id=failed)
    assert await api.work(queue="team") == ["work"]


@pytest.mark.parametrize(
    ("earlier", "later", "uncounted"),
    [
        (None, {}, 2),
        ({}, {"name": "schema"}, 2),
        ({"key": "$(params.key)"}, {"key": "x-$(params.key)"}, 2),
        ({"key": "$(params.key)"}, {"key": "$(params.key)", "limit": 5}, 0),
        ({}, None, 0),
    ],
)
async def test_template_counts_the_runs_that_its_limit_misses(api, earlier, later, uncounted):
    parameters = [{"name": "key", "default_json": json.dumps("a")}]
    await store(api, earlier, parameters=parameters)
    await run(api)
    await api.add_graph(
        step("inner", template="migrate"), step("later", "inner", template="migrate")
    )
    assert (await store(api, later, parameters=parameters)).runs.uncounted == uncounted
    await api.work()
    await run(api)
    assert (await api.call("GetFlowTemplate", name="migrate")).template.runs.uncounted == 0


async def test_template_and_lists_tell_waiting_runs_from_running_ones(api):
    await store(api, {})
    runs = [await run(api) for _ in range(3)]
    counts = (await api.call("GetFlowTemplate", name="migrate")).template.runs
    assert (counts.waiting, counts.oldest_waiting_job_id) == (2, runs[1])
    listed = (await api.call("ListFlows")).roots
    assert [job.wait.reason == WaitReason.SLOT for job in listed] == [True, True, False]
    assert (await child(api, runs[1], "work")).state == State.WAITING_CHILDREN


async def test_raised_limit_starts_many_waiters_at_once(api):
    await store(api, {"limit": 1})
    for _ in range(30):
        await run(api)
    await store(api, {"limit": 29})
    await api.engine.advance(1_000)
    assert len(await api.claim(100, QUEUE)) == 29


async def test_retried_run_keeps_its_slot_header_if_only_the_number_of_slots_changes(api):
    await store(api, {"limit": 1})
    failed = await run(api)
    (first,) = await api.claim(1, QUEUE)
    await api.settle(first, "FAIL")
    await store(api, {"limit": 2})
    await api.call("RetryFlow", flow_id=failed)
    (second,) = await api.claim(1, QUEUE)
    assert slot_headers(second) == slot_headers(first)
