"""A run's time and time zone are inputs, that the broker stores and passes to nested templates."""

import json

import pytest

from anvilmq_broker.gateway.status import Failure
from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule

CHRISTMAS_EVE_MS = 1_577_230_200_000
"""2019-12-24T23:30:00Z, which is a day later in Tokyo."""
IN_TOKYO = {"run_time_ms": CHRISTMAS_EVE_MS, "time_zone": "Asia/Tokyo"}
TIME_AND_DATE = ["$(run.time)", "$(run.date)"]


@pytest.fixture(autouse=True)
async def templates(api):
    await api.put_template("leaf", step("third", data=TIME_AND_DATE))
    await api.put_template(
        "inner", step("second", data=TIME_AND_DATE), step("each", template="leaf", for_each=[1])
    )
    await api.put_template(
        "outer", step("first", data=TIME_AND_DATE), step("nested", "first", template="inner")
    )


async def work(api):
    """Run every job, and return the data of each."""
    received = []
    while deliveries := await api.claim(10, QUEUE):
        for delivery in deliveries:
            received.append(json.loads(delivery.data))
            await api.settle(delivery, "COMPLETE")
    return received


async def run_time_of(api, flow_id):
    flow = await api.call("GetFlow", job_id=flow_id, include_source=True)
    (summary,) = (await api.call("BatchGetFlows", flow_ids=[flow_id], include_source=True)).flows
    assert summary.run_time == flow.run_time
    return flow.run_time.at_ms, flow.run_time.time_zone, flow.run_time.date


async def test_time_and_zone_reach_nested_templates_after_a_restart(api):
    run = await api.call("RunFlowTemplate", template="outer", **IN_TOKYO)
    await api.restart()
    assert await work(api) == [["2019-12-24T23:30:00.000Z", "2019-12-25"]] * 3
    assert await run_time_of(api, run.flow_id) == (CHRISTMAS_EVE_MS, "Asia/Tokyo", "2019-12-25")


async def test_run_is_for_the_current_time_in_utc_by_default(api):
    run = await api.call("RunFlowTemplate", template="outer")
    at_ms, time_zone, _ = await run_time_of(api, run.flow_id)
    assert at_ms == api.clock.wall_ms()
    assert time_zone == "Etc/UTC"


@rule("6.11")
async def test_backfill_records_the_zone_that_its_scheduler_had(api):
    async def schedule(time_zone):
        spec = {
            "schedule": {"cron": "30 8 1 1 *", "time_zone": time_zone},
            "flow": {"template": "outer"},
        }
        await api.call("UpsertScheduler", scheduler={"name": "daily", "spec": spec})

    await schedule("Asia/Tokyo")
    run = await api.call("TriggerScheduler", name="daily", tick_at_ms=CHRISTMAS_EVE_MS)
    await schedule("America/Lima")
    assert await run_time_of(api, run.flow_id) == (CHRISTMAS_EVE_MS, "Asia/Tokyo", "2019-12-25")


@pytest.mark.parametrize(
    "other", [{}, IN_TOKYO | {"time_zone": "UTC"}, IN_TOKYO | {"run_time_ms": 1}]
)
async def test_run_key_cannot_be_reused_for_another_time(api, other):
    first = await api.call("RunFlowTemplate", template="outer", run_key="k", **IN_TOKYO)
    again = await api.call("RunFlowTemplate", template="outer", run_key="k", **IN_TOKYO)
    assert again.flow_id == first.flow_id
    with pytest.raises(Failure, match="or for another time"):
        await api.call("RunFlowTemplate", template="outer", run_key="k", **other)


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"time_zone": "Asia/Tokio"}, "use an IANA name, such as Asia/Tokyo"),
        ({"run_time_ms": -1}, "run_time_ms: must be between"),
        (
            {"run_time_ms": 253_402_300_799_999, "time_zone": "Asia/Tokyo"},
            "run_time_ms: must be between",
        ),
    ],
)
async def test_invalid_time_starts_nothing(api, fields, message):
    with pytest.raises(Failure, match=message):
        await api.call("RunFlowTemplate", template="outer", **fields)
    assert await api.stored() == []


@rule("6.18")
async def test_dry_run_names_an_earlier_direct_run_of_its_date(api):
    run = await api.call("RunFlowTemplate", template="leaf", **IN_TOKYO)
    await work(api)
    await api.restart()
    preview = await api.call("RunFlowTemplate", template="leaf", dry_run=True, **IN_TOKYO)
    assert preview.warnings == [
        f"Run {run.flow_id} of leaf already has the date 2019-12-25 and these parameters."
    ]


@rule("6.18")
@pytest.mark.parametrize(
    ("other", "is_warned"),
    [(IN_TOKYO, True), ({"run_time_ms": CHRISTMAS_EVE_MS + 86_400_000}, False), (None, False)],
    ids=["same time", "next day", "no other run"],
)
async def test_retry_names_another_direct_run_that_has_done_its_date(api, other, is_warned):
    failed = await api.call("RunFlowTemplate", template="leaf", **IN_TOKYO)
    await api.settle(*await api.claim(1, QUEUE), "FAIL", non_retryable=True)
    expected = []
    if other:
        run = await api.call("RunFlowTemplate", template="leaf", **other)
        await work(api)
    if is_warned:
        expected = [
            f"Run {run.flow_id} of leaf already has the date 2019-12-25 and these parameters."
        ]
    preview = await api.call("PlanRetry", flow={"flow_id": failed.flow_id})
    assert preview.warnings == expected
    by_filter = await api.call("RetryJobs", filter={"queue": QUEUE}, dry_run=True)
    assert by_filter.warnings == expected
