"""The details and logs of a run, and the filters of the list of flows."""

import json
import re
from html import unescape

import pytest

from anvilmq_broker.clock import SystemClock
from anvilmq_dashboard.presentation import log_links
from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest, RetryFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest, UpsertSchedulerRequest
from anvilmq_proto.v1.types_pb2 import JOB_STATE_FAILED, Job
from anvilmq_proto.v1.worker_service_pb2 import AppendJobLogsRequest, ClaimJobsRequest
from tests.support import graphs
from tests.support.bundles import QUEUE
from tests.support.dashboard_site import running_site
from tests.support.sample_shop import spec
from tests.support.waiting import until


async def test_flows_are_filtered_by_running_and_by_time(site):
    await site.add_graph()
    queries = {
        "state=running": True,
        "state=waiting_children": True,
        "state=active": False,
        "after=2001-01-01T00:00&before=2100-01-01T00:00": True,
        "before=2001-01-01T00:00": False,
        "after=2100-01-01T00:00": False,
    }
    assert {
        query: "nightly-sales" in await site.read(f"/flows?{query}") for query in queries
    } == queries


async def test_logs_of_a_run_link_to_the_viewer():
    async with running_site(log_url="https://logs.test/?job={job}&queue={queue}") as site:
        await site.sign_in()
        flow_id = await site.add_graph()
        for path in (f"/flows/{flow_id}", f"/flows/{flow_id}/log"):
            html = unescape((await site.http.get(path)).text)
            assert "Loaded order 48213" in html
            assert re.search(r'href="https://logs.test/\?job=\w{26}&queue=sales-previews"', html)


@pytest.fixture
async def failed_loop(site):
    """Provide the ID of a run in which the step `load` has failed in both items of a loop."""
    await site.store_template(
        "inner",
        {"graph": {"steps": [{"name": "load", "job": spec("etl", policy={"max_attempts": 3})}]}},
    )
    loop = {"name": "each", "for_each_json": '["p", "q"]', "template": {"name": "inner"}}
    await site.store_template("outer", {"graph": {"steps": [loop]}})
    run = await site.admin.run_flow_template(RunFlowTemplateRequest(template="outer"))
    await site.work("etl", 2, error="Error: no rows")
    return run.flow_id


async def test_logs_and_dialogs_name_a_nested_step_by_its_path(site, failed_loop):
    for path in (f"/flows/{failed_loop}", f"/flows/{failed_loop}/log"):
        assert re.findall(r"Log of \S+ \((.*?)\)", await site.read(path)) == [
            "each.0.load",
            "each.1.load",
        ]
    _, dialog = re.findall(
        r"/edit/done\?id=\w+", (await site.http.get(f"/flows/{failed_loop}")).text
    )
    assert "Mark each.1.load as done" in (await site.http.post(dialog)).text


async def test_item_that_was_marked_as_done_stays_on_the_page_of_its_run(site, failed_loop):
    await site.admin.retry_flow(
        RetryFlowRequest(flow_id=failed_loop, done_step="each.1.load", done_result_json="1")
    )
    await site.work("etl", error="Error: busy", retry_after_ms=0)
    await site.work("etl")
    text = await site.read(f"/flows/{failed_loop}")
    assert re.search(r"\[1\] q .* load marked as done by admin after: Error: no rows", text)
    assert "[0] p" not in text


def skip_ahead(monkeypatch, duration_ms):
    """Move the broker's clock forward."""
    wall_ms = SystemClock.wall_ms
    monkeypatch.setattr(SystemClock, "wall_ms", lambda clock: wall_ms(clock) + duration_ms)


async def test_run_that_timed_out_names_its_step_and_shows_the_log(site, monkeypatch):
    root = graphs.root(
        graphs.step("query", job={"queue": "etl", "policy": {"lease_ms": 3_600_000}}),
        timeout_ms=600_000,
    )
    flow_id = (await site.admin.add_flow(AddFlowRequest(root=root))).flow_id
    (job,) = await site.claim("etl")
    lines = [{"line": "connecting to the warehouse"}]
    await site.admin.append_job_logs(
        AppendJobLogsRequest(job_id=job.job_id, lease_token=job.lease_token, lines=lines)
    )
    skip_ahead(monkeypatch, 600_000)

    async def has_failed():
        # A command wakes the engine, which then finds that its timer is due.
        await site.add("other")
        return (await site.job(flow_id)).state == JOB_STATE_FAILED

    await until(has_failed)
    for path in ("/", "/flows", f"/flows/{flow_id}"):
        assert "exceeded its time limit while step 'query' was running" in await site.read(path)
    assert "connecting to the warehouse" in await site.read(f"/flows/{flow_id}")


async def test_overview_warns_of_an_approval_after_seven_days(site, monkeypatch):
    root = graphs.root(
        graphs.step("release", signal=0), graphs.step("ship", "release"), name="deploy"
    )
    await site.admin.add_flow(AddFlowRequest(root=root))
    assert "Needs attention" not in await site.read("/")
    skip_ahead(monkeypatch, 7 * 86_400_000)
    await site.add("other", delay_ms=60_000)  # A command makes the engine read the clock.
    assert (
        "has had an unanswered approval for 7 days or more The step release of deploy"
        in await site.read("/")
    )


async def test_times_of_a_run_do_not_claim_to_have_milliseconds(site, failed_loop):
    assert re.search(r"Added \S+T\d\d:\d\d:\d\dZ", await site.read(f"/flows/{failed_loop}"))


def test_link_escapes_its_values_and_keeps_other_braces():
    job = Job(
        job_id="J",
        worker_id='a&b="{job}"/',
        starts=1,
        started_at_ms=120_000,
        finished_at_ms=180_000,
    )
    link = log_links.for_job(
        'https://logs.test/?q={"pod":"{pod}"}&from={start_ms}&to={end_ms}', 0, job
    )
    assert link == 'https://logs.test/?q={"pod":"a%26b%3D%22%7Bjob%7D%22%2F"}&from=60000&to=240000'


@pytest.mark.parametrize(
    "url", ["javascript:alert(1)", "https://{pod}/", "https://logs.test{pod}", "/logs"]
)
def test_viewer_needs_a_fixed_web_address(url):
    assert not log_links.PATTERN.fullmatch(url)


async def claim_one(site):
    """Wait for a job, because the broker expands a nested template after the run has started."""
    request = ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=[QUEUE], max_jobs=1, wait_ms=30_000
    )
    (job,) = (await site.admin.claim_jobs(request)).deliveries
    return job


@pytest.fixture
async def backfilled(site):
    """The ID of a run for 08:30:00.250 on Christmas Day in Tokyo, whose only job is in a nested
    template.
    """
    await site.store_template(
        "inner", graphs.root(graphs.step("load", data=["$(run.time)", "$(run.date)"]))
    )
    await site.store_template("daily", graphs.root(graphs.step("nested", template="inner")))
    schedule = {"cron": "30 8 1 1 *", "time_zone": "Asia/Tokyo"}
    scheduler = {"name": "daily", "spec": {"schedule": schedule, "flow": {"template": "daily"}}}
    await site.admin.upsert_scheduler(UpsertSchedulerRequest(scheduler=scheduler))
    run = await site.admin.trigger_scheduler(
        TriggerSchedulerRequest(name="daily", run_key="k", tick_at_ms=1_577_230_200_250)
    )
    await claim_one(site)
    return run.flow_id


async def test_time_of_a_run_is_shown_wherever_it_is_listed(site, backfilled):
    for path in (f"/flows/{backfilled}", "/flows", "/scheduler?name=daily"):
        assert "For 2019-12-25 08:30:00 Asia/Tokyo" in await site.read(path)
    assert "For 2019-12-25" in await site.read("/template?name=daily")
    assert "For 2019-12-24 23:30:00 UTC" in await site.read("/jobs?scheduler=daily")


async def test_run_again_repeats_the_time_and_zone_in_nested_templates(site, backfilled):
    dialog = (await site.http.post(f"/edit/run?name=daily&flow={backfilled}")).text
    assert "That run was for 2019-12-25" in dialog
    form = {
        name: unescape(value)
        for name, value in re.findall(r'name="(at|time_zone)" value="([^"]*)"', dialog)
    }
    assert (await site.answer("/save/run?name=daily", form)).status_code == 303
    job = await claim_one(site)
    assert json.loads(job.data) == ["2019-12-24T23:30:00.250Z", "2019-12-25"]


@pytest.mark.parametrize(
    ("form", "problem"),
    [
        ({"at": "yesterday"}, "Enter a date or a time"),
        ({"at": "2019-12-24", "time_zone": "Mars"}, "Unknown time zone"),
        ({"time_zone": "Mars"}, "Unknown time zone"),
    ],
)
async def test_invalid_time_is_shown_in_the_form(site, backfilled, form, problem):
    response = await site.http.post("/save/run?name=daily", data=form)
    assert response.status_code == 400
    assert problem in response.text
