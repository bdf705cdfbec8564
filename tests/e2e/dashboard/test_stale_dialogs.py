"""A confirmed action does no more than its dialog showed.

Each test opens a dialog, changes the state from outside, confirms, and checks the ledger.
An action that has no dialog is clicked on a page that is out of date.
"""

import pytest
import pytest_asyncio

from anvilmq_dashboard import app
from anvilmq_dashboard.actions import bulk, edits, jobs, single
from tests.e2e.dashboard.night import CHANGED, DAY_MS, HOUR_MS, Night, step
from tests.support import graphs
from tests.support.dashboard_site import empty_site
from tests.unit.dashboard.forms import settle

pytestmark = pytest.mark.asyncio(loop_scope="session")

BILLING = "/scheduler?name=billing"
REPEATS = "so the retry repeats its work"
TESTED = set()


def covers(path):
    """Record that a test confirms the action at this path. The `night` fixture checks that."""

    def mark(test):
        TESTED.add(path)
        test.action_path = path
        return test

    return mark


def registered_actions():
    expansions = {
        "/actions/{action}": [f"/actions/{name}" for name in single.ACTIONS],
        "/selection/{verb}": [f"/selection/{verb}" for verb in jobs.VERBS],
        "/save/{subject}": [f"/save/{subject}" for subject in edits.SAVES],
        "/bulk/{subject}/{verb}": [
            f"/bulk/{subject}/{verb}" for subject, verbs in bulk.SUBJECTS.items() for verb in verbs
        ],
    }
    # These only show a form or a plan, continue another action, or change the session.
    others = ("/edit/", "/plan/", "/operations/", "/login", "/logout")
    posts = [route.path for route in app.routes() if "POST" in getattr(route, "methods", ())]
    return {
        action
        for path in posts
        if not path.startswith(others)
        for action in expansions.get(path, [path])
    }


async def test_every_registered_action_has_a_test_with_a_stale_dialog():
    assert registered_actions() == TESTED


@pytest_asyncio.fixture(loop_scope="session")
async def site():
    async with empty_site() as site:
        yield site


@pytest_asyncio.fixture(loop_scope="session")
async def night(site, page, request):
    night = Night(site, page)
    await night.sign_in()
    yield night
    assert request.function.action_path in night.posted


async def add_dead_letters(night, *names):
    await night.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})
    return [await night.add_failed(name) for name in names]


async def add_durable(night, outcome, **fields):
    """Run a job that saves a step and then ends its attempt. Return its ID."""
    job_id = await night.add("order")
    (job,) = await night.site.claim("mail")
    saved = {"job_id": job_id, "lease_token": job.lease_token, "name": "charge"}
    await night.call("SaveSteps", steps=[saved])
    await settle(night.site, job, outcome, **fields)
    return job_id


async def add_overtaken(night):
    """Fail a job that has a warning, because its group has continued without it."""
    job_id = await night.add_failed("deposit", group_id="a")
    await night.add("withdraw", group_id="a")
    await night.work()
    return job_id


@covers("/actions/retry-job")
async def test_consent_to_run_out_of_order_does_not_cover_a_completed_job(night):
    job_id = await add_overtaken(night)
    await night.open(f"/jobs/{job_id}", "Retry")
    await night.dialog_says("out of order")
    await night.call("RetryJob", job_id=job_id, force=True)
    await night.work()
    await night.press("Retry job")
    await night.dialog_says(CHANGED, "has completed, so a retry repeats its work")
    assert await night.work() == ["withdraw", "deposit"]


@covers("/actions/retry-job")
async def test_retry_asks_if_the_group_has_continued_since_the_page_was_shown(night):
    await night.halt("a")
    await night.open("/groups")
    await night.call("ResumeGroup", queue="mail", group_id="a")
    await night.work()
    await night.press("Retry and resume")
    await night.dialog_says("out of order")
    assert await night.work() == ["withdraw-a"]


@covers("/actions/restart-job")
async def test_restart_of_a_job_that_has_completed_since(night):
    job_id = await add_durable(night, "FAIL", non_retryable=True)
    await night.open(f"/jobs/{job_id}", "Restart")
    await night.call("RetryJob", job_id=job_id)
    await night.work()
    await night.press("Restart job")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["order"]


@covers("/actions/redrive-job")
async def test_redrive_of_a_tick_that_has_been_done_since(night):
    await add_dead_letters(night)
    await night.schedule()
    await night.next_day(failing=["bill"])
    (letter,) = (await night.call("ListJobs", filter={"queue": "dead"})).jobs
    await night.open(f"/jobs/{letter.job_id}")
    await night.backfill_latest()
    await night.press("Redrive")
    await night.dialog_says(REPEATS)
    assert await night.work() == ["bill 2030-12-25"]


@covers("/actions/promote-job")
async def test_promotion_of_a_job_that_has_been_cancelled(night):
    job_id = await night.add("send", delay_ms=HOUR_MS)
    await night.open(f"/jobs/{job_id}")
    await night.call("CancelJob", job_id=job_id)
    await night.press("Promote")
    await night.dialog_says("The action is not possible")
    assert await night.work() == []


@covers("/actions/continue-job")
async def test_continuation_of_a_job_that_is_held_for_another_reason(night):
    job_id = await add_durable(night, "RELEASE", hold=True, reason="it has not reached 'charge'")
    await night.open(f"/jobs/{job_id}", "Continue")
    await night.call("PromoteJob", job_id=job_id)
    (job,) = await night.site.claim("mail")
    await settle(night.site, job, "RELEASE", hold=True, reason="it has not reached 'ship'")
    await night.press("Continue job")
    await night.dialog_says(CHANGED)
    assert (await night.site.job(job_id)).checkpoints[0].abandoned is False
    assert night.ledger == []


@covers("/actions/cancel-job")
async def test_cancellation_of_a_job_that_has_failed_and_been_retried(night):
    job_id = await night.add("send")
    await night.open(f"/jobs/{job_id}", "Cancel")
    await night.work(failing=["send"])
    await night.call("RetryJob", job_id=job_id)
    await night.press("Cancel job")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["send"]


async def stop_after_clean_up_and_retry(night, page, button):
    flow_id = await night.add_graph(step("deploy"), finally_steps=[step("unlock")])
    await night.call("CancelFlow", flow_id=flow_id)
    await night.open(f"/{page}/{flow_id}", "Force cancel")
    await night.work()
    await night.call("RetryFlow", flow_id=flow_id, force=True)
    await night.press(button)
    await night.dialog_says(CHANGED)
    assert await night.work() == ["unlock", "deploy", "unlock"]


@covers("/actions/stop-job")
async def test_forced_cancellation_of_a_job_that_has_been_retried(night):
    await stop_after_clean_up_and_retry(night, "jobs", "Stop job")


@covers("/actions/stop-flow")
async def test_forced_cancellation_of_a_flow_that_has_been_retried(night):
    await stop_after_clean_up_and_retry(night, "flows", "Stop flow")


@covers("/actions/delete-job")
async def test_deletion_of_a_job_that_has_been_retried(night):
    job_id = await night.add_failed("send")
    await night.open(f"/jobs/{job_id}", "Delete")
    await night.call("RetryJob", job_id=job_id)
    await night.press("Delete job")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["send"]


async def retry_after_the_day_is_repaired(night, button, confirmation):
    await night.schedule(as_flow=True)
    flow_id = await night.next_day(failing=["publish"])
    await night.open(f"/flows/{flow_id}")
    row = night.page.locator("tr", has=night.page.get_by_role("link", name="publish", exact=True))
    scope = night.page if button == "Retry" else row
    await scope.get_by_role("button", name=button, exact=True).click()
    await night.dialog_says("will run")
    await night.backfill_latest()
    await night.press(confirmation)
    await night.dialog_says(CHANGED, REPEATS)
    assert (await night.work()).count("publish 2030-12-25") == 1


@covers("/actions/retry-flow")
async def test_retry_of_a_run_whose_day_has_been_repaired(night):
    await retry_after_the_day_is_repaired(night, "Retry", "Retry flow")
    await night.press("Retry flow")
    assert (await night.work()).count("publish 2030-12-25") == 2


@covers("/actions/retry-step")
async def test_retry_of_a_step_whose_day_has_been_repaired(night):
    await retry_after_the_day_is_repaired(night, "Retry from here", "Retry step")


@covers("/save/done")
async def test_marking_a_step_of_a_run_whose_day_has_been_repaired(night):
    await night.schedule(as_flow=True)
    flow_id = await night.next_day(failing=["extract"])
    await night.open(f"/flows/{flow_id}", "Mark as done…")
    await night.backfill_latest()
    await night.press("Mark as done")
    await night.dialog_says(CHANGED, REPEATS)
    assert await night.work() == ["extract 2030-12-25", "publish 2030-12-25"]


@covers("/retry-runs")
async def test_retry_of_selected_runs_whose_day_has_been_repaired(night):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.next_day(failing=["bill"])
    await night.select(BILLING, "Retry selected…")
    await night.backfill_latest()
    await night.press("Retry 2 runs")
    await night.dialog_says(CHANGED, REPEATS)
    assert await night.work() == ["bill 2030-12-26"]


@covers("/actions/cancel-flow")
async def test_cancellation_of_a_flow_that_has_failed_and_been_retried(night):
    flow_id = await night.add_graph(step("build"))
    await night.open(f"/flows/{flow_id}", "Cancel")
    await night.work(failing=["build"])
    await night.call("RetryFlow", flow_id=flow_id)
    await night.press("Cancel flow")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["build"]


@covers("/actions/pause-queue")
async def test_pause_of_a_busy_queue_needs_one_answer(night):
    await night.add("first")
    await night.open("/queue?name=mail", "Pause")
    await night.add("second")
    await night.press("Pause queue")
    await night.toast_says("Paused mail.")
    assert await night.work() == []


@covers("/actions/resume-queue")
async def test_resuming_a_queue_leaves_a_new_pause_of_a_group(night):
    await night.add("free")
    await night.add("held", group_id="a")
    await night.call("PauseQueue", queue="mail")
    await night.open("/queue?name=mail")
    await night.call("PauseGroup", queue="mail", group_id="a")
    await night.press("Resume")
    assert await night.work() == ["free"]


@covers("/actions/pause-group")
async def test_pause_of_a_group_leaves_a_new_group(night):
    await night.add("held", group_id="a")
    await night.open("/groups")
    await night.add("free", group_id="b")
    await night.press("Pause")
    assert await night.work() == ["free"]


@covers("/actions/resume-group")
async def test_resuming_a_paused_group_that_has_halted_since(night):
    await night.add("earlier", group_id="a")
    await night.call("PauseGroup", queue="mail", group_id="a")
    await night.open("/groups")
    await night.call("ResumeGroup", queue="mail", group_id="a")
    await night.halt("a")
    await night.press("Resume")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["earlier"]


@covers("/actions/skip-job")
async def test_skip_in_a_group_that_has_been_paused(night):
    await night.halt("a")
    await night.open("/groups", "Skip")
    await night.call("PauseGroup", queue="mail", group_id="a")
    await night.press("Skip job")
    await night.dialog_says(CHANGED, "this ends its pause")
    assert await night.work() == []
    await night.press("Skip job")
    assert await night.work() == ["withdraw-a"]


@covers("/actions/suspend-scheduler")
async def test_suspension_after_a_tick_has_begun_to_wait(night):
    await night.schedule(concurrency_policy="CONCURRENCY_POLICY_FORBID", latest_waits=True)
    await night.advance(DAY_MS - 8 * HOUR_MS + 30 * 60_000)
    await night.call("TriggerScheduler", name="billing")
    await night.work()
    await night.advance(DAY_MS - 40 * 60_000)
    await night.call("TriggerScheduler", name="billing")
    (running,) = await night.site.claim("mail")
    await night.open(BILLING, "Suspend")
    await night.advance(40 * 60_000)
    await night.press("Suspend scheduler")
    await night.dialog_says(CHANGED, "skips 1 waiting tick")
    await settle(night.site, running, "COMPLETE")
    assert (await night.work())[-1] == "bill 2030-12-26"


@covers("/actions/resume-scheduler")
async def test_resuming_a_scheduler_counts_the_ticks_since_the_page_was_shown(night):
    await night.schedule(suspended=True)
    await night.open(BILLING)
    await night.advance(2 * DAY_MS)
    await night.press("Resume")
    await night.toast_says("It skipped 2 ticks while it was suspended.")
    assert await night.work() == []


async def start_repair(night, **fields):
    await night.call("RepairScheduler", name="billing", from_at_ms=1, **fields)
    await night.advance(3_000)


@covers("/actions/cancel-repair")
async def test_cancellation_of_a_repair_that_another_has_replaced(night):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.next_day(failing=["bill"])
    await start_repair(night)
    await night.open(BILLING, "Cancel repair…")
    await night.work(failing=["bill"])
    await start_repair(night, keep_going=True)
    await night.press("Cancel repair")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["bill 2030-12-25", "bill 2030-12-26"]


@covers("/actions/dismiss-repair")
async def test_dismissal_of_a_repair_that_another_has_replaced(night):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.next_day(failing=["bill"])
    await start_repair(night)
    await night.work(failing=["bill"])
    await night.open(BILLING)
    await start_repair(night, keep_going=True)
    await night.press("Dismiss")
    await night.dialog_says("Another repair of billing has been started.")
    assert await night.work() == ["bill 2030-12-25", "bill 2030-12-26"]


@covers("/actions/run-scheduler")
async def test_extra_run_that_is_confirmed_after_midnight(night):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.advance(14 * HOUR_MS + 16 * 60_000)
    await night.open(BILLING, "Run now")
    await night.dialog_says("Start an extra run for 2030-12-25")
    await night.advance(3 * 60_000)
    await night.press("Start an extra run")
    await night.dialog_says(CHANGED, "extra run for 2030-12-26", "the schedule will still run it")
    assert await night.work() == []


@covers("/actions/run-scheduler")
async def test_run_now_after_a_colleague_has_run_a_new_scheduler(night):
    await night.schedule()
    await night.open(BILLING, "Run now")
    await night.dialog_says("This starts a run for 2030-12-24 in Europe/Berlin.")
    await night.call("TriggerScheduler", name="billing")
    await night.press("Run scheduler")
    await night.dialog_says(CHANGED, "already has the date 2030-12-24")
    assert await night.work() == ["bill 2030-12-24"]


@covers("/save/run")
async def test_template_run_for_a_day_that_has_been_repaired(night):
    await night.schedule(as_flow=True)
    await night.next_day(failing=["extract"])
    await night.open("/template?name=billing", "Run…")
    await night.fill("Run for", "2030-12-25")
    await night.press("Start")
    await night.dialog_says("The run is for 2030-12-25.")
    await night.backfill_latest()
    await night.press("Start")
    await night.dialog_says("because it is done")
    assert await night.work() == ["extract 2030-12-25", "publish 2030-12-25"]


@covers("/save/backfill")
async def test_backfill_of_a_day_that_has_been_repaired(night):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.next_day(failing=["bill"])
    await night.open(BILLING, "Backfill…")
    await night.fill("From", "2030-12-25T00:00")
    await night.press("Preview")
    await night.backfill_latest()
    await night.press("Start 2 runs")
    await night.dialog_says(CHANGED, "This repeats 1 completed tick.")
    assert await night.work() == ["bill 2030-12-26"]


async def plan_with_an_unfinished_tick(night, *buttons):
    await night.schedule()
    await night.next_day(failing=["bill"])
    await night.advance(DAY_MS)
    await night.open(BILLING, buttons[0])
    await night.fill("From", "2030-12-25T00:00")
    await night.fill("Until", "2030-12-27T00:00")
    await night.press(buttons[1])
    await night.work(failing=["bill"])


@covers("/save/repair")
async def test_repair_after_another_tick_has_failed(night):
    await plan_with_an_unfinished_tick(night, "Repair…", "Show plan")
    await night.press("Repair 1 tick")
    await night.dialog_says(CHANGED, "Repair 2 ticks of billing?")
    assert await night.work() == []


@covers("/save/done-ticks")
async def test_marking_after_another_tick_has_failed(night):
    await plan_with_an_unfinished_tick(night, "Mark as done…", "Show ticks")
    await night.press("Mark 1 tick as done")
    await night.dialog_says(CHANGED, "Mark 2 ticks as done?")
    await start_repair(night)
    assert await night.work() == ["bill 2030-12-25", "bill 2030-12-26"]


@covers("/save/job")
async def test_saving_the_payload_of_a_job_that_has_been_cancelled(night):
    job_id = await night.add("send")
    await night.open(f"/jobs/{job_id}", "Edit payload…")
    await night.fill("Payload", '"edited"')
    await night.call("CancelJob", job_id=job_id)
    await night.press("Save")
    await night.dialog_says(CHANGED, "The job is cancelled, so saving also runs it again.")
    assert await night.work() == []
    await night.press("Save and retry")
    assert await night.work() == ["send edited"]


@covers("/save/queue")
async def test_saving_limits_that_a_colleague_has_tightened(night):
    await night.site.add("mail", "send", count=2)
    await night.open("/queue?name=mail", "Edit…")
    config = {"rate_limit": {"max": 1, "window_ms": HOUR_MS}}
    await night.call("UpdateQueue", queue="mail", config=config)
    await night.press("Save")
    await night.dialog_says(CHANGED)
    assert await night.work() == ["send"]


@covers("/save/new-job")
async def test_adding_a_job_whose_custom_id_has_been_taken(night):
    await night.open("/", "Add job…")
    await night.fill("Queue", "mail")
    await night.fill("Name", "mine")
    await night.fill("Custom ID", "order-1")
    await night.add("theirs", custom_id="order-1")
    await night.press("Add job")
    await night.dialog_says("already has this custom ID")
    assert await night.work() == ["theirs"]


async def send_to_a_cancelled_job(night, kind, wait):
    job_id = await add_durable(night, "SUSPEND", waits=[wait])
    await night.open(f"/jobs/{job_id}", f"Send {kind}…")
    await night.call("CancelJob", job_id=job_id, force=True)
    await night.press("Send")
    await night.dialog_says("cancelled")
    assert await night.work() == []


@covers("/save/signal")
async def test_signal_to_a_job_that_has_been_cancelled(night):
    wait = {"kind": "CHECKPOINT_KIND_SIGNAL_WAIT", "name": "paid"}
    await send_to_a_cancelled_job(night, "signal", wait)


@covers("/save/message")
async def test_message_to_a_job_that_has_been_cancelled(night):
    wait = {"kind": "CHECKPOINT_KIND_MESSAGE_WAIT", "name": "next", "signals": ["paid"]}
    await send_to_a_cancelled_job(night, "message", wait)


async def review_a_plan_that_is_replaced(night):
    steps = step("plan"), graphs.step("approve", "plan", signal=DAY_MS), step("apply", "approve")
    flow_id = await night.add_graph(*steps)
    await night.work()
    await night.open("/approvals", "Review…")
    await night.call("RetryJob", job_id=await night.step_id(flow_id, "plan"), force=True)
    await night.work()
    return flow_id


@covers("/save/approval")
async def test_approval_of_a_plan_that_has_been_replaced(night):
    await review_a_plan_that_is_replaced(night)
    await night.press("Approve")
    assert await night.work() == ["plan", "plan"]


@covers("/save/rejection")
async def test_rejection_of_a_plan_that_has_been_replaced(night):
    flow_id = await review_a_plan_that_is_replaced(night)
    await night.press("Reject")
    await night.call("DecideApproval", job_id=flow_id, step="approve", approve_json="true")
    assert await night.work() == ["plan", "plan", "apply"]


@covers("/selection/retry")
async def test_selected_retry_skips_a_job_with_a_new_warning(night):
    await add_overtaken(night)
    await night.add_failed("pay", group_id="b")
    await night.select("/jobs?state=failed", "Retry selected")
    await night.add("refund", group_id="b")
    await night.work()
    await night.press("Retry 2 jobs")
    await night.toast_says("Retried 1 job. Skipped 1 job.")
    assert await night.work() == ["withdraw", "refund", "deposit"]


@covers("/selection/redrive")
async def test_selected_redrive_skips_a_job_with_a_new_warning(night):
    await add_dead_letters(night)
    await add_overtaken(night)
    await night.add_failed("pay", group_id="b")
    await night.select("/jobs?queue=dead&state=waiting", "Redrive selected")
    await night.add("refund", group_id="b")
    await night.work()
    await night.press("Redrive 2 jobs")
    await night.toast_says("Sent back 1 job. Skipped 1 job.")
    assert await night.work() == ["withdraw", "refund", "deposit"]


@covers("/selection/promote")
async def test_selected_promotion_skips_a_cancelled_job(night):
    cancelled = await night.add("cancelled", delay_ms=HOUR_MS)
    await night.add("kept", delay_ms=HOUR_MS)
    await night.open("/jobs?state=delayed")
    for box in await night.page.get_by_role("checkbox").all():
        await box.check()
    await night.call("CancelJob", job_id=cancelled)
    await night.press("Promote selected")
    assert await night.work() == ["kept"]


@covers("/selection/cancel")
async def test_selected_cancellation_skips_a_retried_job(night):
    job_id = await night.add("send")
    await night.select("/jobs?state=waiting", "Cancel selected")
    await night.work(failing=["send"])
    await night.call("RetryJob", job_id=job_id)
    await night.press("Cancel 1 job")
    await night.toast_says("has changed since the confirmation")
    assert await night.work() == ["send"]


@covers("/selection/delete")
async def test_selected_deletion_skips_a_retried_job(night):
    await night.add_failed("deleted")
    job_id = await night.add_failed("retried")
    await night.select("/jobs?state=failed", "Delete selected")
    await night.call("RetryJob", job_id=job_id)
    await night.press("Delete 2 jobs")
    assert await night.work() == ["retried"]
    assert await night.names() == ["retried"]


async def open_before_older_jobs_fail(night, button):
    await night.add("older", delay_ms=HOUR_MS)
    await night.add_failed("shown")
    await night.open("/jobs?state=failed", button)
    await night.advance(HOUR_MS)
    await night.work(failing=["older"])


@covers("/bulk/job/delete")
async def test_delete_all_leaves_the_jobs_that_fail_later(night):
    await open_before_older_jobs_fail(night, "Delete all…")
    await night.press("Delete 1 job")
    await night.dialog_says("Deleted 1 job")
    await night.call("RetryJobs", filter={"queue": "mail"})
    assert await night.work() == ["older"]


@covers("/bulk/job/retry")
async def test_retry_all_leaves_the_jobs_that_fail_later(night):
    await open_before_older_jobs_fail(night, "Retry all…")
    await night.press("Retry 1 job")
    assert await night.work() == ["shown"]


@covers("/bulk/job/retry")
async def test_retry_all_asks_again_if_a_skipped_job_would_now_run(night):
    key = {"idempotency_key": "k", "idempotency_mode": "IDEMPOTENCY_MODE_RELEASE_ON_FINISH"}
    await night.add_failed("skipped", **key)
    await night.add_failed("shown")
    await night.add("skipped", **key)
    await night.open("/jobs?state=failed", "Retry all…")
    await night.work()
    await night.press("Retry 1 job")
    await night.dialog_says(CHANGED, "Retry 2 jobs?")
    assert await night.work() == ["skipped"]


@covers("/bulk/job/redrive")
async def test_redrive_all_leaves_later_dead_letters(night):
    await add_dead_letters(night, "shown")
    await night.open("/jobs?queue=dead&state=waiting", "Redrive all…")
    await night.add_failed("later")
    await night.press("Redrive 1 job")
    assert await night.work() == ["shown"]


async def open_before_an_older_job_backs_off(night, button):
    await night.add("older", policy={"max_attempts": 2})
    await night.add("shown", delay_ms=HOUR_MS)
    await night.open("/jobs?state=delayed", button)
    await night.site.work("mail", error="Error: it is down", retry_after_ms=HOUR_MS)


@covers("/bulk/job/promote")
async def test_promote_all_leaves_the_jobs_that_back_off_later(night):
    await open_before_an_older_job_backs_off(night, "Promote all…")
    await night.press("Promote 1 job")
    assert await night.work() == ["shown"]


@covers("/bulk/job/cancel")
async def test_cancel_all_leaves_the_jobs_that_back_off_later(night):
    await open_before_an_older_job_backs_off(night, "Cancel all…")
    await night.press("Cancel 1 job")
    await night.advance(HOUR_MS)
    assert await night.work() == ["older"]


@covers("/bulk/queue/pause")
async def test_pause_all_leaves_a_new_queue(night):
    await night.site.add("orders")
    await night.open("/queues", "Pause all…")
    await night.add("send")
    await night.press("Pause 1 queue")
    assert await night.work(queue="orders") == []
    assert await night.work() == ["send"]


@covers("/bulk/queue/resume")
async def test_resume_all_leaves_a_queue_that_is_paused_later(night):
    await night.site.add("orders", "ship")
    await night.add("send")
    await night.call("PauseQueue", queue="orders")
    await night.open("/queues", "Resume all…")
    await night.call("PauseQueue", queue="mail")
    await night.press("Resume 1 queue")
    assert await night.work() == []
    assert await night.work(queue="orders") == ["ship"]


@covers("/bulk/group/pause")
async def test_pause_all_leaves_a_new_group(night):
    await night.add("held", group_id="a")
    await night.open("/groups", "Pause all…")
    await night.add("free", group_id="b")
    await night.press("Pause 1 group")
    assert await night.work() == ["free"]


@covers("/bulk/group/resume")
async def test_resume_all_leaves_the_groups_that_halt_later_or_again(night):
    await night.halt("a")
    await night.halt("b")
    await night.add("close-b", group_id="b")
    await night.open("/groups", "Resume all…")
    await night.halt("c")
    await night.call("ResumeGroup", queue="mail", group_id="b")
    await night.work(failing=["withdraw-b"])
    await night.press("Resume 2 groups")
    await night.dialog_says("Resumed 1 group", "another job has halted group 'b'")
    assert await night.work() == ["withdraw-a"]
