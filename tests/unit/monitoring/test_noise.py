"""A notice stays worth reading over long histories."""

import random

import pytest

from anvilmq_proto.v1.job_service_pb2 import JobFilter, RetryJobsRequest

ERROR = "ConnectionError: the database is down"


async def test_ordinary_week_sends_no_notice(shop):
    """The monitor checks each minute while something happens, and hourly in between."""
    rng = random.Random(1)
    await shop.schedule("report", "reports", "0 * * * *")
    await shop.engine.advance(-shop.clock.wall_ms() % 3_600_000)

    async def retry_a_few():
        await shop.add("mail", count=40)
        await shop.work("mail", rng.randint(1, 8), ERROR, retry_after_ms=90_000)
        await shop.work("mail", 40)
        await shop.wait(2)
        await shop.work("mail", 40)

    async def retry_one_for_long():
        await shop.add("hooks")
        for _ in range(2):
            await shop.work("hooks", 1, ERROR, retry_after_ms=8 * 60_000)
            await shop.wait(8)
        await shop.work("hooks")

    async def deploy():
        await shop.add("mail", count=20)
        await shop.work("mail", 20, "WorkerStopped: terminated", retry_after_ms=0)
        shop.is_down = rng.random() < 0.5
        await shop.wait(rng.randint(1, 4))
        shop.is_down = False
        await shop.work("mail", 20)

    async def scale_from_zero():
        for _ in range(3):
            await shop.add("images", count=3)
            await shop.wait(rng.randint(2, 4))
            await shop.work("images", 3)

    for _ in range(7 * 24):
        next_hour_ms = shop.clock.wall_ms() + 3_600_000
        await shop.wait(rng.randint(1, 3))  # The report's worker starts from zero too.
        await shop.work_off("reports")
        await rng.choice([retry_a_few, retry_one_for_long, deploy, scale_from_zero])()
        await shop.wait(1)
        await shop.engine.advance(next_hour_ms - shop.clock.wall_ms())
    assert shop.chat.notices == []


async def test_hours_outage_with_10_000_failures_sends_at_most_five_notices(shop):
    """The outage reaches a second queue after ten minutes, and a third after twenty."""
    queues = ("payouts", "mail", "exports")
    failures = 0
    for minute in range(60):
        for queue in queues[: minute // 10 + 1]:
            await shop.add(queue, count=67, data=b"")
            await shop.work(queue, 67, ERROR)
            failures += 67
        await shop.wait(1)
    assert failures >= 10_000
    await shop.wait(30)
    for queue in queues:
        request = RetryJobsRequest(filter=JobFilter(queue=queue))
        while (await shop.admin.retry_jobs(request)).retried_count:
            await shop.work_off(queue)
    await shop.wait(180, step=5)
    changes = shop.chat.changes()
    assert {(queue, "FailedJobs") for queue in queues} <= set(changes)
    assert sorted(changes[-3:]) == [(queue, "Recovered") for queue in sorted(queues)]
    assert len(shop.chat.notices) <= 5, changes


@pytest.mark.parametrize("minutes_until_retry", [20, 180])
async def test_outage_that_reaches_one_queue_after_another_sends_at_most_five_notices(
    shop, minutes_until_retry
):
    queues = [f"tenant-{number:02}" for number in range(15)]
    for count in range(1, 16):
        for queue in queues[:count]:
            await shop.add_failed(queue)
        await shop.wait(4)
    await shop.wait(minutes_until_retry, step=5)
    for queue in queues:
        await shop.admin.retry_jobs(RetryJobsRequest(filter=JobFilter(queue=queue)))
        await shop.work_off(queue)
    await shop.wait(120, step=5)
    changes = set(shop.chat.changes())
    assert changes == {(queue, news) for queue in queues for news in ("FailedJobs", "Recovered")}
    assert len(shop.chat.notices) <= 5


async def test_failures_in_other_queues_do_not_hold_back_a_missing_worker_for_long(shop):
    for queue in ("payouts", "exports"):
        await shop.add_failed(queue)
        await shop.wait(16)
    await shop.add("mail")
    await shop.wait(6)
    assert shop.chat.changes()[-1] == ("mail", "NoWorker")


async def test_notices_about_other_problems_do_not_hold_back_a_first_failure_for_long(shop):
    for queue in ("mail", "exports"):
        await shop.add(queue)
        await shop.wait(12)
    await shop.add_failed("payouts")
    await shop.wait(6)
    assert shop.chat.changes()[-1] == ("payouts", "FailedJobs")
