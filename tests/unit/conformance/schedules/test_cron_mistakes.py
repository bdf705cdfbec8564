"""A new expression is rejected if it fires at other times than it appears to."""

import pytest

from tests.support.rules import rule

pytestmark = rule("6.8")


def scheduler(cron, **spec):
    job = {"queue": "q", "name": "n"}
    return {"name": "s", "spec": {"schedule": {"cron": cron}, "job": job, **spec}}


@pytest.mark.parametrize(
    ("cron", "advice"),
    [
        ("0 12 * * ? *", "AWS expression"),
        ("0 15 10 ? * 6L", "Quartz expression"),
        ("0 0 9 ? * 2-6", "Quartz expression"),
        ("0 0 9 ? * MON,6#3", "Quartz expression"),
        ("*/90 * * * *", "larger than the minute field"),
    ],
)
async def test_mistake_is_rejected_unless_it_is_already_stored(api, cron, advice):
    error = await api.rejection("UpsertScheduler", scheduler=scheduler(cron), reject_mistakes=True)
    assert (error.reason, error.field) == ("SCHEDULE_INVALID", "scheduler.spec.schedule.cron")
    assert advice in error.message
    await api.call("UpsertScheduler", scheduler=scheduler(cron))
    suspended = scheduler(cron, suspended=True)
    response = await api.call("UpsertScheduler", scheduler=suspended, reject_mistakes=True)
    assert response.scheduler.spec.suspended


@pytest.mark.parametrize(
    "cron",
    [
        "0 15 10 ? * FRIL",
        "0 0 9 ? * MON#2",
        "0 0 9 * * 1-5",
        "0 9 ? * 1",
        "0 0 9 1 * ?",
        "@every 90m",
    ],
)
async def test_unambiguous_expression_is_accepted(api, cron):
    response = await api.call("UpsertScheduler", scheduler=scheduler(cron), reject_mistakes=True)
    assert response.scheduler.next_tick_at_ms


async def test_business_day_without_an_effect_is_rejected_unless_it_is_already_stored(api):
    daily = {"cron": "0 2 * * *", "business_day": -1}
    definition = scheduler("", schedule=daily)
    error = await api.rejection("UpsertScheduler", scheduler=definition, reject_mistakes=True)
    assert error.reason == "SCHEDULE_INVALID"
    assert error.field == "scheduler.spec.schedule.business_day"
    await api.call("UpsertScheduler", scheduler=definition)
    suspended = scheduler("", schedule=daily, suspended=True)
    response = await api.call("UpsertScheduler", scheduler=suspended, reject_mistakes=True)
    assert response.scheduler.spec.suspended
    [warning] = (await api.call("PreviewSchedule", schedule=daily)).warnings
    assert warning.startswith("businessDay -1 has no effect")
