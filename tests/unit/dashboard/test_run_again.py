"""Parameters that depend on a run's time, when the run is repeated for another time."""

import json
import re
from html import unescape

import pytest

from anvilmq_proto.v1.scheduler_service_pb2 import (
    DeleteSchedulerRequest,
    TriggerSchedulerRequest,
    UpsertSchedulerRequest,
)
from tests.support import graphs
from tests.support.dashboard_site import text_of

PARAMETERS = {"day": "$(run.date)", "path": "$$(run.date)/$(run.time)", "region": "eu"}


async def put_scheduler(site, parameters):
    flow = {"template": "daily", "parameters_json": json.dumps(parameters)}
    spec = {"schedule": {"cron": "30 8 1 1 *", "time_zone": "Asia/Tokyo"}, "flow": flow}
    await site.admin.upsert_scheduler(
        UpsertSchedulerRequest(scheduler={"name": "daily", "spec": spec})
    )


@pytest.fixture
async def flow_id(site):
    """Provide a scheduled run for 08:30 on 25 December 2019 in Tokyo."""
    load = graphs.step(
        "load", data=[f"$(params.{name})" for name in PARAMETERS], job={"queue": "etl"}
    )
    await site.store_template(
        "daily", graphs.root(load), parameters=[{"name": name} for name in PARAMETERS]
    )
    await put_scheduler(site, PARAMETERS)
    request = TriggerSchedulerRequest(name="daily", run_key="k", tick_at_ms=1_577_230_200_000)
    run = await site.admin.trigger_scheduler(request)
    await site.work("etl")
    return run.flow_id


async def submit(site, dialog, changes):
    action = unescape(re.search(r'action="(/save/run[^"]*)"', dialog.text)[1])
    form = {}
    for tag in re.findall(r"<input[^>]*>", dialog.text):
        attributes = dict(re.findall(r'(\w+)="([^"]*)"', tag))
        form[attributes["name"]] = unescape(attributes["value"])
    return await site.http.post(action, data=form | changes)


async def run_again(site, flow_id, changes):
    return await submit(site, await site.http.post(f"/edit/run?name=daily&flow={flow_id}"), changes)


async def payloads(site):
    return [json.loads(job.data) for job in await site.claim("etl", 5)]


@pytest.mark.parametrize(
    ("changes", "day", "time"),
    [
        ({}, "2019-12-25", "2019-12-24T23:30:00.000Z"),
        ({"at": "2019-12-20"}, "2019-12-20", "2019-12-19T15:00:00.000Z"),
        ({"time_zone": "UTC"}, "2019-12-24", "2019-12-24T23:30:00.000Z"),
        ({"at": "2019-12-20", "param-day": "1999-01-01"}, "1999-01-01", "2019-12-19T15:00:00.000Z"),
    ],
)
async def test_derived_parameters_follow_the_time_unless_they_are_edited(
    site, flow_id, changes, day, time
):
    response = await run_again(site, flow_id, changes)
    if "at" not in changes:  # The run still has the time of the completed tick.
        assert "because it is done. Click Start again" in text_of(response)
        response = await submit(site, response, {})
    assert response.status_code == 303
    assert await payloads(site) == [[day, f"$(run.date)/{time}", "eu"]]


async def test_form_says_which_parameters_follow_the_time(site, flow_id):
    text = text_of(await site.http.post(f"/edit/run?name=daily&flow={flow_id}"))
    assert re.findall(r"The scheduler sets this to (\S+)", text) == [
        '"$(run.date)"',
        '"$$(run.date)/$(run.time)"',
    ]


@pytest.mark.parametrize("is_deleted", [False, True])
async def test_old_date_of_unknown_origin_must_be_confirmed(site, flow_id, is_deleted):
    if is_deleted:
        await site.admin.delete_scheduler(DeleteSchedulerRequest(name="daily"))
    else:
        await put_scheduler(site, PARAMETERS | {"day": "day-$(run.date)"})
    dialog = await run_again(site, flow_id, {"at": "2019-12-20"})
    assert "This still has its value for 2019-12-25, but the new run is for 2019-12-20." in text_of(
        dialog
    )
    assert await payloads(site) == []
    assert (await submit(site, dialog, {})).status_code == 303
    assert [payload[0] for payload in await payloads(site)] == ["2019-12-25"]


async def test_previous_date_must_be_checked_for_another_day(site, flow_id):
    await put_scheduler(site, PARAMETERS | {"day": "$(run.previousDate)"})
    request = TriggerSchedulerRequest(name="daily", run_key="p", tick_at_ms=1_577_835_000_000)
    run = await site.admin.trigger_scheduler(request)
    await site.work("etl")
    dialog = await run_again(site, run.flow_id, {"at": "2019-12-20"})
    assert "This still has its value for 2020-01-01, but the new run is for" in text_of(dialog)
    assert await payloads(site) == []
