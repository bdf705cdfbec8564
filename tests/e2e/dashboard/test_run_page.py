"""Reading, repairing, repeating and backfilling runs in the browser."""

import json

import pytest
from playwright.async_api import expect

from anvilmq_broker.domain.flows import parameters
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from tests.e2e.dashboard.browsing import follow, press, shows, sign_in
from tests.support import graphs

pytestmark = pytest.mark.asyncio(loop_scope="session")

JOB = {"queue": "etl"}
MARKUP = "</pre></samp><b class=injected>"


async def store_load(site, schema="staging", version="1.4"):
    root = graphs.root(
        graphs.step("copy", data="$(params.schema)", job=JOB),
        graphs.step("report", data="$(steps.copy.result)", job=JOB),
    )
    declared = [{"name": "schema", "default_json": json.dumps(schema)}]
    await site.store_template(
        "load", root, parameters=declared, version=version, update_policy="UPDATE_POLICY_NEW_RUNS"
    )


async def add_flow(site, *steps):
    return (await site.admin.add_flow(flow_api.AddFlowRequest(root=graphs.root(*steps)))).flow_id


async def fail_and_change_the_default(site):
    flow_id = await site.run_template("load")
    await site.work("etl", error="Error: no space")
    await store_load(site, "production", "1.5")
    return flow_id


async def test_run_again_repeats_a_default_that_has_changed(site, page):
    await store_load(site)
    await sign_in(page, f"/flows/{await fail_and_change_the_default(site)}")
    await press(page, "Run again…")
    await shows(page, "#notice", 'these defaults have changed since: schema (now "production")')
    async with page.expect_navigation():
        await press(page, "Start")
    assert [job.data for job in await site.claim("etl")] == [b'"staging"']


async def test_run_without_recorded_defaults_claims_none(site, page, monkeypatch):
    # This stores NULL in the new columns, which is what the migration leaves in earlier runs.
    monkeypatch.setattr(parameters, "defaults_used", lambda *_: "")
    await store_load(site, version="")
    await sign_in(page, f"/flows/{await fail_and_change_the_default(site)}")
    await shows(page, "#run", "did not record its template's defaults or version")
    await expect(page.locator("#parameters")).to_have_count(0)
    await press(page, "Run again…")
    await shows(
        page,
        "#notice",
        "did not record these parameters, so any defaults are the current ones: schema",
    )


async def test_failed_nightly_run_is_understood_and_repaired_from_its_page(site, page):
    await store_load(site)
    scheduler = {
        "name": "nightly",
        "spec": {"schedule": {"cron": "0 2 1 1 *"}, "flow": {"template": "load"}},
    }
    await site.admin.upsert_scheduler(scheduler_api.UpsertSchedulerRequest(scheduler=scheduler))
    flow_id = (
        await site.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name="nightly"))
    ).flow_id
    await site.work("etl", error=f"Error: {MARKUP}")
    await store_load(site, "production", "1.5")

    await sign_in(page, f"/flows/{flow_id}")
    for fact, text in (("Started", "Z"), ("Finished", "Z"), ("Version", "1.4")):
        await shows(page, f"#run dt:text-is('{fact}') + dd", text)
    await shows(page, "#parameters", '"staging"')
    await shows(page, ".log", MARKUP)
    assert await page.locator(".injected").count() == 0

    await press(page, "Mark as done…")
    await page.get_by_label("Result as JSON").fill(json.dumps(MARKUP))
    await press(page, "Mark as done")
    await shows(page, "#steps", "marked as done by admin")
    await site.work("etl", result=json.dumps(MARKUP).encode())
    await shows(page, "#result", MARKUP)
    assert await page.locator(".injected").count() == 0
    listing = await site.admin.list_jobs(job_api.ListJobsRequest(filter={"name": "report"}))
    assert json.loads((await site.job(listing.jobs[0].job_id)).data) == MARKUP

    await follow(page, "nightly")
    await expect(page.locator("dt:text-is('Last success') + dd time")).to_be_visible()
    health = (
        await site.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name="nightly"))
    ).scheduler.health
    assert health.last_success_at_ms == (await site.job(flow_id)).finished_at_ms


async def test_several_steps_are_marked_as_done_with_their_results(site, page):
    total = graphs.step("total", data=["$(steps.eu.result)", "$(steps.us.result)"], job=JOB)
    flow_id = await add_flow(site, graphs.step("eu", job=JOB), graphs.step("us", job=JOB), total)
    await site.work("etl", 2, error="Error: no space")
    await sign_in(page, f"/flows/{flow_id}")
    await page.get_by_role("button", name="Mark as done…").first.click()
    await page.get_by_label("Result as JSON").fill("1")
    await expect(page.get_by_label("JSON result of us")).to_be_hidden()
    await page.get_by_label("Also mark us as done").check()
    await page.get_by_label("JSON result of us").fill("2")
    await press(page, "Mark as done")
    await shows(page, "#toast", "2 steps were marked as done")
    assert [json.loads(job.data) for job in await site.claim("etl")] == [[1, 2]]


async def test_backfill_is_previewed_stopped_and_resumed(site, page):
    async def preview():
        await press(page, "Backfill…")
        await page.get_by_label("From").fill("2020-01-01T00:00")
        await page.get_by_label("Until").fill("2023-01-01T00:00")
        await press(page, "Preview")
        await shows(page, "dialog", "2022-01-01T02:00:00+01:00")
        await shows(
            page,
            "dialog",
            "If you close it, the runs that have started continue, and no more are started.",
        )

    async def states():
        return [
            job.state
            for job in (await site.admin.list_jobs(job_api.ListJobsRequest(filter=JOB))).jobs
        ]

    await site.schedule("yearly", "etl")
    await sign_in(page, "/scheduler?name=yearly")
    await preview()
    assert await states() == []
    await press(page, "Start 3 runs")
    await shows(page, "dialog", "Started 1 of 3 runs")
    await page.reload()
    assert await states() == [types.JOB_STATE_WAITING]

    await preview()
    await shows(page, "dialog", "An earlier backfill has already started 1 run")
    await press(page, "Start 2 runs")
    for started in (0, 1, 2):
        await shows(page, "dialog", f"Started {started} of 2 runs")
        await site.work("etl")
    await shows(page, "dialog dt:text-is('Completed') + dd", "2")
    assert await states() == [types.JOB_STATE_COMPLETED] * 3


async def test_selected_runs_are_previewed_and_retried(site, page):
    await store_load(site)
    for _ in range(2):
        await site.run_template("load")
        await site.work("etl", error="Error: no space")
    await sign_in(page, "/flows")
    await page.get_by_role("checkbox").first.check()
    await press(page, "Select all")
    await press(page, "Retry selected…")
    await shows(page, "dialog", "These steps will run: copy, report.")
    await press(page, "Retry 2 runs")
    await shows(page, "dialog", "Retried 2 runs")
    await expect(page.locator("#selection")).to_be_hidden()
    assert [job.name for job in await site.claim("etl", 5)] == ["copy", "copy"]


@pytest.mark.parametrize("shape", ["wide", "tall"])
async def test_cause_graph_and_log_of_a_failed_run_fit_a_laptop(site, page, shape):
    after = [[f"s{index - 1}"] if index and shape == "wide" else [] for index in range(9)]
    flow_id = await add_flow(
        site, *(graphs.step(f"s{index}", *after[index], job=JOB) for index in range(9))
    )
    await site.work("etl", error="Error: " + "no space " * 100)
    if shape == "tall":
        await site.work("etl", 8)
    await page.set_viewport_size({"width": 1_440, "height": 900})
    await sign_in(page, f"/flows/{flow_id}")
    # A short log would hide a layout that has no room for a long one.
    await page.locator(".log ol").evaluate("lines => { lines.style.minHeight = '2000px' }")
    for selector in ("#causes", ".graph", ".log"):
        await expect(page.locator(selector)).to_be_in_viewport(ratio=1)


async def test_run_with_a_thousand_jobs_keeps_focus_and_input_while_it_updates(site, page):
    flow_id = await add_flow(site, graphs.step("each", for_each=list(range(998)), job=JOB))
    await site.work("etl", error="Error: no space")
    await sign_in(page, f"/flows/{flow_id}")
    await follow(page, "each")
    await expect(page.locator("#steps tbody tr")).to_have_count(998)
    last = page.locator("#steps tbody tr:last-child td.name > a")
    await last.focus()
    await site.work("etl", 300)
    await shows(page, "#steps header", "300 completed")
    await expect(last).to_be_focused()

    await press(page, "Mark as done…")
    await page.get_by_label("Result as JSON").fill("[1]")
    await site.work("etl", 300)
    await shows(page, "#steps header", "600 completed")
    await expect(page.get_by_label("Result as JSON")).to_have_value("[1]")
    await press(page, "Mark as done")
    await shows(page, "#steps header", "601 completed")
