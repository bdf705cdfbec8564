"""When a monitor sends a notice, and what the notice contains."""

import pytest

from anvilmq_monitoring.notices.bodies import Format
from anvilmq_proto.v1.job_service_pb2 import RetryJobRequest
from anvilmq_proto.v1.queue_service_pb2 import PauseQueueRequest
from anvilmq_proto.v1.scheduler_service_pb2 import TriggerSchedulerRequest
from anvilmq_proto.v1.system_service_pb2 import SetMaintenanceRequest
from tests.unit.monitoring import cases

HOUR_MS = 3_600_000


async def test_failed_job_gives_one_notice_and_its_retry_gives_another(shop):
    job_id = await shop.add_failed("payouts")
    await shop.wait(120)
    await shop.admin.retry_job(RetryJobRequest(job_id=job_id))
    await shop.work("payouts")
    await shop.wait(30)
    assert [notice["text"].splitlines() for notice in shop.chat.notices] == [
        [
            "AnvilMQ broker `shop`:",
            (
                "Queue `payouts` has 1 failed job (FailedJobs). Fix the cause that `anvilmq job "
                "errors --queue payouts` shows. Then run `anvilmq job retry --queue payouts`, "
                "which repeats each failed job except its saved steps."
            ),
        ],
        ["AnvilMQ broker `shop`:", "Queue `payouts` has no failed jobs from the last 24 hours."],
    ]


async def test_later_failures_wait_for_an_hour_and_are_not_lost(shop):
    await shop.add_failed("payouts")
    await shop.wait(10)
    await shop.add_failed("payouts")
    await shop.wait(50)
    assert len(shop.chat.notices) == 1
    await shop.wait(120)
    assert shop.chat.changes() == [("payouts", "FailedJobs")] * 2
    assert "has 2 failed jobs" in shop.chat.notices[1]["text"]


async def test_failure_after_a_recovery_also_waits_for_the_hour(shop):
    job_id = await shop.add_failed("payouts")
    await shop.wait(1)
    await shop.admin.retry_job(RetryJobRequest(job_id=job_id))
    await shop.work("payouts")
    await shop.wait(10)
    await shop.add_failed("payouts")
    await shop.wait(49)
    assert shop.chat.changes() == [("payouts", "FailedJobs"), ("payouts", "Recovered")]
    await shop.wait(1)
    assert shop.chat.changes()[2:] == [("payouts", "FailedJobs")]


async def test_failed_run_is_reported_only_for_its_scheduler(shop):
    await shop.schedule("digest", "mail", "@manual")
    await shop.admin.trigger_scheduler(TriggerSchedulerRequest(name="digest"))
    await shop.work("mail", error="Timeout: no response")
    await shop.wait(30)
    assert shop.chat.changes() == [("digest", "RunFailed")]


async def test_failed_run_does_not_hide_an_earlier_failure_in_its_queue(shop):
    await shop.add_failed("mail")
    await shop.engine.advance(1_000)
    await shop.schedule("digest", "mail", "@manual")
    await shop.admin.trigger_scheduler(TriggerSchedulerRequest(name="digest"))
    await shop.work("mail", error="Timeout: no response")
    await shop.wait(1)
    assert shop.chat.changes() == [("digest", "RunFailed"), ("mail", "FailedJobs")]


async def test_overdue_notice_names_the_awaited_tick(shop):
    await cases.wait_for_another(shop, overdue_after_ms=HOUR_MS)
    await shop.wait(120, step=10)
    assert shop.chat.changes() == [("digest", "Overdue")]
    assert "is overdue, because it waits for the tick of import at " in shop.chat.notices[0]["text"]


async def test_scheduler_that_is_overdue_in_a_paused_queue_sends_nothing(shop):
    await shop.admin.pause_queue(PauseQueueRequest(queue="mail"))
    await shop.schedule("digest", "mail", "0 * * * *")
    await shop.wait(600, step=30)
    assert shop.chat.notices == []


async def test_restart_repeats_nothing_and_still_reports_the_end(shop):
    await shop.add_failed("payouts")
    await shop.add("mail")
    await shop.wait(10)
    for _ in range(10):
        shop.restart_monitor()
        await shop.wait(10)
    await shop.work("mail")
    shop.restart_monitor()
    await shop.wait(10)
    assert shop.chat.changes() == [
        ("payouts", "FailedJobs"),
        ("mail", "NoWorker"),
        ("mail", "Recovered"),
    ]


async def test_damaged_state_file_repeats_all_problems_in_one_notice(shop):
    for number in range(30):
        await shop.add_failed(f"queue-{number}")
    shop.state_file.write_text("{")
    shop.restart_monitor()
    await shop.wait(30)
    (notice,) = shop.chat.notices
    assert (len(notice["changes"]), notice["omitted"]) == (20, 10)
    assert len(notice["text"]) <= 2_000
    assert notice["text"].endswith("more changes. Run `anvilmq doctor`.")
    assert shop.log[0].startswith(f"warning: cannot read {shop.state_file}")


async def test_unreachable_broker_is_reported_and_does_not_end_its_other_problems(shop):
    await shop.add_failed("payouts")
    await shop.wait(1)
    shop.is_down = True
    await shop.wait(3)
    shop.is_down = False
    await shop.wait(1)
    assert shop.chat.changes() == [("payouts", "FailedJobs")]
    shop.is_down = True
    await shop.wait(30)
    shop.is_down = False
    await shop.wait(30)
    assert shop.chat.changes()[1:] == [("shop", "Unreachable"), ("shop", "Recovered")]


async def test_side_effects_of_maintenance_are_not_reported(shop):
    await shop.add("mail")
    await shop.admin.set_maintenance(SetMaintenanceRequest(enabled=True))
    await shop.wait(60)
    assert shop.chat.changes() == [("shop", "Maintenance")]


async def test_refused_notice_is_sent_after_the_pause_that_the_receiver_asks_for(shop):
    shop.chat.response = {"status": 429, "headers": {"Retry-After": "600"}}
    await shop.add_failed("payouts")
    await shop.wait(1)
    shop.chat.response = {}
    await shop.wait(9)
    assert shop.chat.notices == []
    await shop.wait(1)
    assert shop.chat.changes() == [("payouts", "FailedJobs")]
    assert "status 429" in shop.log[0]
    assert "T0PSECRET" not in str(shop.log)


async def test_reminders_follow_their_interval(shop):
    shop.restart_monitor(repeat_ms=2 * HOUR_MS)
    await shop.add("mail")
    await shop.wait(300, step=5)
    repeats = [notice["changes"][0].get("isRepeat") for notice in shop.chat.notices]
    assert repeats == [None, True, True]


@pytest.mark.parametrize("format", Format)
async def test_text_from_a_job_cannot_mention_or_link(shop, format):
    shop.restart_monitor(format)
    await cases.define(shop, cron="@manual")
    await shop.admin.trigger_scheduler(TriggerSchedulerRequest(name="digest"))
    await shop.add_failed("hooks", "send", "Error: @here [pay](https://example.invalid)")
    await shop.work("mail", error=cases.ERROR)
    await shop.halt_group("billing", "<!channel>", cases.ERROR)
    await shop.wait(1)
    (notice,) = shop.chat.notices
    text = str(notice.get("text") or notice["attachments"][0]["content"]["body"])
    assert "RunFailed" in text
    for forbidden in ("<", "@", "](", "://"):
        assert forbidden not in text
    assert "48213" not in str(notice)  # This is in each payload.


async def test_cause_is_included_only_on_request_and_never_in_the_text(shop):
    shop.restart_monitor(with_errors=True)
    await cases.hold_job(shop)
    await shop.wait(10)
    (notice,) = shop.chat.notices
    assert "<!channel>" in notice["changes"][0]["error"]
    assert "channel" not in notice["text"]
