"""A page shows what exists, or says what it has left out."""

import re

import pytest

from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from tests.support import graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import post, submit


async def patterns(site):
    page = await site.http.get("/errors")
    return sorted(re.findall(r'<a class="mono" href="/jobs/\w+">([^<]*)', page.text))


@pytest.mark.parametrize(
    ("errors", "expected"),
    [
        (
            ["KeyError: 'email'", "KeyError: 'currency'"],
            ["KeyError: * @key:currency", "KeyError: * @key:email"],
        ),
        ([f"KeyError: '{name}'" for name in "abcdef"], ["KeyError: *"]),
        (
            ["Refused: the bank returned 503", "Refused: the bank returned 402"],
            ["Refused: the bank returned 402", "Refused: the bank returned 503"],
        ),
        (["Missing: order 503", "Missing: order 402"], ["Missing: order *"]),
        (["Error: \x1b[31mbuild failed\x1b[0m"], ["Error: build failed"]),
    ],
)
async def test_errors_are_grouped_by_their_cause(site, errors, expected):
    for error in errors:
        await site.add_failed("mail", error=error)
    assert await patterns(site) == expected


async def test_group_lists_its_distinct_messages(site):
    for order in (11, 12, 11):
        await site.add_failed("mail", error=f"Missing: order {order}")
    assert "2 different messages Missing: order 11 Missing: order 12" in await site.read("/errors")


async def test_older_and_larger_cause_is_counted(site):
    await site.add("mail", count=2_400)
    await site.work("mail", 1_300, "Refused: the old cause")
    await site.work("mail", 1_100, "Refused: the new cause")
    page = await site.read("/errors")
    assert re.search(r"the old cause task in mail 1,300 .* the new cause task in mail 1,100", page)
    assert "Not every job was examined" not in page


async def test_grouping_by_error_keeps_the_filters(site):
    await site.add_failed("mail", "send")
    page = await site.http.get("/jobs?state=failed&name=send&label=a%3Db")
    assert 'href="/errors?name=send&amp;label=a%3Db"' in page.text


async def test_overview_names_the_queues_that_it_does_not_describe(site):
    for number in range(16):
        await site.add(f"queue-{number:02}")
    await site.add_failed("mail")
    assert "2 more problems: queue-15 has no worker , mail has 1 failed job" in await site.read("/")


async def test_approval_shows_its_run(site):
    root = graphs.root(
        graphs.step("approve", signal=3_600_000),
        graphs.step("deploy", "approve", data="$(params.stage)", job={"queue": "ops"}),
    )
    await site.store_template("release", root, parameters=[{"name": "stage"}])
    flow_id = await site.run_template("release", stage="production")
    assert 'stage="production"' in await site.read("/approvals")
    [approval] = (await site.admin.list_approvals(flow_api.ListApprovalsRequest())).approvals
    dialog = await post(site, f"/edit/approval?id={approval.job_id}")
    assert re.search(rf'Run {flow_id} For \d.* Parameter stage "production"', text_of(dialog))

    await site.http.post(f"/save/rejection?id={approval.job_id}&since={approval.started_at_ms}")
    assert "approve: Approval approve Rejected" in await site.read(f"/flows/{flow_id}")


async def test_scheduler_shows_its_period_and_jitter(site):
    schedule = scheduler_api.Schedule(
        cron="0 2 * * *",
        time_zone="Asia/Tokyo",
        start_at_ms=4_102_444_800_000,
        end_at_ms=4_133_980_800_000,
        jitter_ms=300_000,
    )
    spec = scheduler_api.SchedulerSpec(schedule=schedule, job={"queue": "mail", "name": "digest"})
    await site.admin.upsert_scheduler(
        scheduler_api.UpsertSchedulerRequest(scheduler={"name": "digest", "spec": spec})
    )
    page = await site.read("/scheduler?name=digest")
    assert "Starts 2100-01-01 09:00 Ends 2101-01-01 09:00 Jitter Up to 5m" in page
    assert "2100-01-02 02:0" in await site.read("/schedulers")


async def test_invalid_label_keeps_the_filters_on_the_page(site):
    page = await site.http.get("/jobs?label=region")
    assert "The label must be written as key=value" in text_of(page)
    assert 'name="label" value="region"' in page.text


async def test_queue_with_only_delayed_jobs_shows_that_it_has_no_worker(site):
    await site.add("mail", delay_ms=3_600_000)
    assert "mail No worker" in await site.read("/queues")


async def test_error_about_a_limit_uses_its_label(site):
    await site.add("mail")
    form = await post(site, "/edit/queue?id=mail")
    assert "Active jobs per group: must" in text_of(await submit(site, form, group_concurrency="0"))


async def test_search_says_what_it_ignores_and_leaves_out(site):
    await site.add("mail")
    page = await site.read("/jobs?search=ORD-1")
    assert "ignores letter case and, in payloads, whitespace and JSON escapes" in page
    assert "payloads over 8 KiB" in page


async def test_colour_codes_of_a_scheduled_run_appear_on_no_page(site):
    await site.schedule("digest", "mail")
    await site.answer("/actions/run-scheduler?id=digest")
    await site.work("mail", error="Error: \x1b[31mbuild failed\x1b[0m")
    paths = ["/", "/schedulers", "/scheduler?name=digest", "/queue?name=mail", "/jobs", "/errors"]
    assert [path for path in paths if "[31m" in await site.read(path)] == []


async def test_search_says_that_it_omits_the_errors_of_completed_jobs(site):
    job_id = await site.add_failed("mail", error="Refused: no such mailbox")
    await post(site, f"/actions/retry-job?id={job_id}")
    await site.work("mail")
    page = await site.read("/jobs?search=mailbox")
    assert "No jobs match" in page
    assert "the errors of completed jobs" in page
