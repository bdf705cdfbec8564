"""Calendars in files and previews, and the manual's recipes for them."""

import json
import re
from pathlib import Path

import pytest

from tests.support.rules import rule

GUIDE = Path(__file__).parents[4] / "docs/howto/schedule-jobs.md"
RECIPES = dict(
    re.findall(r"^\| (.+) \| `\{(schedules?: .+)\}` \|$", GUIDE.read_text(), re.MULTILINE)
)
RECIPE_TIMES = {
    "Weekdays, except holidays": ("2027-03-24", "03-24T09 03-25T09 03-29T09"),
    "The 15th, or the next business day": ("2027-04-01", "04-15T09 05-17T09 06-15T09"),
    "The 15th and the last day, or the business day before": (
        "2027-05-01",
        "05-14T09 05-31T09 06-15T09",
    ),
    "The fourth business day of each month": ("2027-04-01", "04-06T09 05-06T09 06-04T09"),
    "The second-to-last business day of each quarter": ("2029-01-01", "03-29T09 06-28T09 09-27T09"),
    "Every other Friday": ("2027-01-01", "01-08T09 01-22T09 02-05T09"),
    "The first Monday of each month": ("2027-01-01", "01-04T09 02-01T09 03-01T09"),
    "Different times on weekdays and weekends": ("2027-01-08", "01-08T07 01-09T10 01-10T10"),
}


def document(fields):
    return f"{{name: s, jobTemplate: {{queue: q, name: n}}, {fields}}}"


def preview(shell, arguments):
    result = shell.run(f"schedule preview {arguments} --count 3 -o json")
    assert result.code == 0, result.err
    return result.json


def times(response):
    return " ".join(tick["local"][5:13] for tick in response["ticks"])


def test_every_recipe_has_expected_times():
    assert RECIPES.keys() == RECIPE_TIMES.keys()


@rule("6.21")
@pytest.mark.parametrize("task", RECIPE_TIMES)
def test_recipe_runs_on_the_right_days(shell, task):
    assert shell.run("schedule lint --strict -", stdin=document(RECIPES[task])).code == 0
    assert shell.run("schedule apply -", stdin=document(RECIPES[task])).code == 0
    after, expected = RECIPE_TIMES[task]
    assert times(preview(shell, f"s --after {after}")) == expected


def test_preview_takes_every_field_as_a_flag(shell):
    response = preview(
        shell,
        "--cron '0 9 * * SAT; 0 18 * * SAT' --every-weeks 2 --start 2040-01-07 "
        "--exclude-date 2040-01-09 --business-day 1 --time-zone Pacific/Auckland --after 2040-01-01",
    )
    assert times(response) == "01-10T09 01-10T18 01-23T09"
    assert response["description"] == (
        "At 09:00, every Saturday; at 18:00, every Saturday. "
        "Only one week in 2, counted from Saturday 7 January 2040. "
        "If that is not a business day, on the next one. "
        "Holidays are the listed dates up to 9 January 2040"
    )


@pytest.mark.parametrize("default", ["@hourly", "@every 1h"])
def test_last_cron_option_replaces_an_earlier_one(shell, default):
    response = preview(shell, f"--cron '{default}' --cron '0 9 * * *'")
    assert response["description"] == "At 09:00 every day"


def test_first_week_starts_on_the_local_date_of_the_start_time(shell):
    fields = "schedule: 0 9 * * FRI, everyWeeks: 2, startTime: 2040-01-07T01:00:00Z"
    shell.run("schedule apply -", stdin=document(f"{fields}, timeZone: America/Los_Angeles"))
    # The first week starts on Friday, 6 January, but that day's time is before the start.
    assert times(preview(shell, "s --after 2040-01-01")) == "01-20T09 02-03T09 02-17T09"


@pytest.mark.parametrize("spelling", ["2040-03-26", "'2040-03-26'", "'2040-03-26T00:00:00Z'"])
def test_date_means_the_same_unquoted_and_after_kustomize(shell, spelling):
    fields = f"schedule: '@daily', timeZone: America/Denver, excludeDates: [{spelling}, 01-01]"
    assert shell.run("schedule apply -", stdin=document(fields)).code == 0
    assert "Excluded: 2040-03-26, 01-01" in shell.run("schedule get s").lines
    assert "@daily (with excluded dates)" in shell.run("schedule list").out


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ("schedule: '@daily', excludeDates: [03/04/2027]", "excludeDates[0]: must be YYYY-MM-DD"),
        ("schedule: '@daily', excludeDates: [12-24/12-26]", "excludeDates[0]: must be YYYY-MM-DD"),
        ("schedule: '@daily', excludeDates: [01-01, 24-12]", "excludeDates[1]: '24-12' has a date"),
        ("schedule: '@daily', excludeDates: [2027-02-29]", "a date that does not exist"),
        (
            "schedule: '@daily', excludeDates: [2027-02-03/2027-02-01]",
            "ends before it starts; check both dates and years",
        ),
        (f"schedule: '@daily', excludeDates: {['01-01'] * 1_001}", "at most 1000 entries"),
        ("schedule: '@daily', businessDay: 0", "businessDay: cannot be 0"),
        ("schedule: '@daily', businessDay: 24", "businessDay"),
        ("schedule: '@daily', everyWeeks: 2", "set startTime to the first run"),
        ("everySeconds: 60, businessDay: 1", "replace everySeconds with schedule"),
        ("schedule: '@every 24h', excludeDates: [01-01]", "schedule: '@every 24h' is an interval"),
        ("schedules: ['@daily', '@every 1h']", "schedules[1]: '@every 1h' is an interval"),
        ("schedules: ['61 * * * *', '@daily']", "schedules[0]: minute '61'"),
        ("schedules: []", "schedules"),
        ("schedule: '@daily', schedules: ['@daily']", "schedules: cannot be combined"),
        ("schedule: 0 18 LW * *", "write L and set businessDay to -1"),
        ("schedule: 0 9 15W * *", "Write 15, and set businessDay to 1"),
    ],
    ids=lambda value: value[:60],
)
def test_lint_names_the_field_and_the_remedy(shell, fields, message):
    result = shell.run("schedule lint -", stdin=document(fields))
    assert result.code == 1
    assert message in result.out + result.err


@pytest.mark.parametrize(
    ("fields", "warning"),
    [
        ("schedule: 0 9 */14 * *", "set everyWeeks to 2 and startTime to the first run"),
        ("schedule: '@every 504h', timeZone: Asia/Tokyo", "set everyWeeks to 3"),
        ("schedules: ['@daily', '* 9 * * *']", "'* 9 * * *': The minute '*' runs 60 times"),
        ("schedules: ['@daily', '0 0 31 2 *']", "'0 0 31 2 *' matches no date"),
        ("schedule: 0 9 25 12 *, excludeDates: [12-25]", "runs only when it is triggered"),
    ],
)
def test_lint_warns_of_a_likely_mistake(shell, fields, warning):
    assert warning in shell.run("schedule lint -", stdin=document(fields)).out


@rule("6.21")
def test_calendar_without_ticks_runs_only_when_triggered(shell):
    shell.run("schedule apply -", stdin=document("schedule: 0 9 25 12 *, excludeDates: [12-25]"))
    assert preview(shell, "s")["description"] == "Only when triggered manually"
    assert "State: inactive" in shell.run("schedule get s").lines
    assert shell.run("schedule run s").code == 0


@pytest.mark.parametrize(
    ("schedule", "message"),
    [
        ({"everyMs": 1_000, "excludeDates": ["01-01"]}, "cannot be combined with an interval"),
        ({"cron": "@daily", "extraCrons": ["@daily"] * 20}, "at most 20 expressions, got 21"),
        ({"cron": "@daily", "everyWeeks": -1, "startAtMs": 1}, "must be 1 to 52, got -1"),
        ({"cron": "@daily", "businessDay": -24}, "must be 1 to 23"),
        ({"cron": "@daily", "excludeDates": ["2027-W01-1"]}, "must be YYYY-MM-DD"),
    ],
)
def test_broker_enforces_the_limits_itself(shell, schedule, message):
    scheduler = {"name": "s", "spec": {"schedule": schedule, "job": {"queue": "q", "name": "n"}}}
    result = shell.run("schedule apply -", stdin=json.dumps(scheduler))
    assert result.code != 0
    assert message in result.err
