"""`@every`, manual-only schedules, and warnings about misleading expressions."""

import pytest

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import describe, schedule
from tests.support.rules import rule
from tests.unit.domain.scheduler_builders import NOON, fire, new_scheduler


def preview(**fields):
    return describe.preview(SchedulerSpec(**fields), NOON, 3)


@rule("6.1")
@pytest.mark.parametrize(
    ("text", "every_ms"),
    [
        ("@every 1h30m", 5_400_000),
        (" @EVERY  1.5h ", 5_400_000),
        ("@every 1m0s250ms", 60_250),
        ("@every .1s", 100),
    ],
)
def test_every_macro_is_equivalent_to_an_interval(text, every_ms):
    assert preview(cron=text) == preview(every_ms=every_ms)
    ticks, _ = fire(new_scheduler(text, now_ms=0), 2 * every_ms)
    assert ticks == [every_ms, 2 * every_ms]


@rule("6.8")
def test_every_macro_warns_that_the_time_zone_has_no_effect():
    result = preview(cron="@every 24h", time_zone="Asia/Tokyo")
    assert result.ticks[0].local == "2027-06-02T09:00:00+09:00"
    (warning,) = result.warnings
    assert "Asia/Tokyo does not affect" in warning


@rule("6.1")
@pytest.mark.parametrize("text", ["@every 1h", "@manual", "0 0 31 2 *"])
def test_time_zone_is_validated_even_if_it_does_not_affect_ticks(text):
    with pytest.raises(schedule.Invalid, match="unknown time zone"):
        schedule.parse_cron(text, "Middle/Earth")


@rule("6.8")
def test_manual_macro_has_no_ticks_or_warnings():
    assert preview(cron="@manual") == describe.Preview([], "Only when triggered manually", [])


@rule("6.8")
@pytest.mark.parametrize(
    "text", ["0 0 31 2 *", "0 0 30-31 FEB *", "0 0 31 4,6,9,11 *", "0 0 0 30 2 ?"]
)
def test_impossible_date_is_manual_only_with_a_warning(text):
    result = preview(cron=text)
    assert (result.ticks, result.description) == ([], "Only when triggered manually")
    (warning,) = result.warnings
    assert "Use @manual" in warning


@rule("6.8")
@pytest.mark.parametrize(
    ("text", "equivalent", "message"),
    [
        ("*/90 * * * *", "0 * * * *", "matches only minute 0"),
        ("1,5/61 * * * *", "1,5 * * * *", "matches only minute 5"),
        ("*/120 * * * * *", "* * * * *", "matches only second 0"),
        ("0 */48 * * *", "0 0 * * *", "matches only hour 0"),
        ("0 0 */45 * *", "0 0 1 * *", "matches only day of month 1"),
        ("0 0 1 */18 *", "0 0 1 1 *", "matches only month 1"),
        ("0 0 * * MON/14", "0 0 * * 1", "matches only weekday 1"),
        ("0 12 * * ? *", "12 * * * *", "looks like an AWS expression"),
        ("0 12 ? * 2 *", "12 * * 2 *", "looks like an AWS expression"),
    ],
)
def test_misleading_expression_is_accepted_with_a_warning(text, equivalent, message):
    result = preview(cron=text)
    assert result.ticks == preview(cron=equivalent).ticks
    (warning,) = result.warnings
    assert message in warning


@rule("6.8")
@pytest.mark.parametrize(
    "text", ["*/60 * * * *", "0 */24 * * *", "0 12 ? * 1", "0 0 12 * * ?", "0 0 12 ? * MON"]
)
def test_expression_that_means_what_it_says_has_no_warning(text):
    assert preview(cron=text).warnings == []
