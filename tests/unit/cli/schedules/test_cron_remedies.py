"""Each warning about a cron expression has a remedy that gives the intended run times."""

import json

import pytest

from tests.support.manifests import resource


def lint(shell, cron, zone):
    job = {"queue": "reports", "name": "report"}
    manifest = resource("JobScheduler", "report", schedule=cron, timeZone=zone, jobTemplate=job)
    return shell.run("schedule lint --strict -", stdin=json.dumps(manifest))


@pytest.mark.parametrize(
    ("mistake", "zone", "remedy", "corrected", "times"),
    [
        (
            "0 12 ? * 2 *",
            "Etc/UTC",
            "Remove the last field, and write weekdays as names",
            "0 12 ? * MON",
            ["2031-02-03T12:00", "2031-02-10T12:00"],
        ),
        (
            "*/90 * * * *",
            "Etc/UTC",
            "use @every, as in '@every 1h30m'",
            "@every 1h30m",
            ["2031-02-01T01:30", "2031-02-01T03:00"],
        ),
        (
            "0 6 31 2 *",
            "Etc/UTC",
            "L for the last day of the month",
            "0 6 L 2 *",
            ["2031-02-28T06:00", "2032-02-29T06:00"],
        ),
        (
            "0 0 1-7 * 0",
            "Etc/UTC",
            "write * for the day, and a weekday such as SUN#1",
            "0 0 * * SUN#1",
            ["2031-02-02T00:00", "2031-03-02T00:00"],
        ),
        (
            "0 0 1-7 * 0",
            "Etc/UTC",
            "list the days with commas",
            "0 0 1,2,3,4,5,6,7 * 0",
            ["2031-02-02T00:00", "2031-02-03T00:00"],
        ),
        (
            "* */2 * * *",
            "Etc/UTC",
            "Write 0 for one run",
            "0 */2 * * *",
            ["2031-02-01T02:00", "2031-02-01T04:00"],
        ),
        (
            "* 5 * * *",
            "Etc/UTC",
            "or 0-59",
            "0-59 5 * * *",
            ["2031-02-01T05:00", "2031-02-01T05:01"],
        ),
        (
            "*/45 * * * *",
            "Etc/UTC",
            "For a fixed interval that is aligned to UTC, use @every",
            "@every 45m",
            ["2031-02-01T00:45", "2031-02-01T01:30"],
        ),
        (
            "0 0 */14 * *",
            "Etc/UTC",
            "write 1,15,29",
            "0 0 1,15,29 * *",
            ["2031-02-15T00:00", "2031-03-01T00:00"],
        ),
        ("0 6 31 2 *", "Etc/UTC", "Use @manual if that is intended", "@manual", []),
        (
            "@every 24h",
            "Asia/Tokyo",
            "Use cron fields for a local time",
            "0 0 * * *",
            ["2031-02-02T00:00", "2031-02-03T00:00"],
        ),
    ],
)
def test_remedy_gives_the_intended_times(shell, mistake, zone, remedy, corrected, times):
    warned = lint(shell, mistake, zone)
    assert warned.code == 1
    assert remedy in warned.out + warned.err
    assert lint(shell, corrected, zone).lines == ["stdin: report: ok"]
    options = ("--cron", corrected, "--time-zone", zone, "--after", "2031-02-01T00:00:01Z")
    ticks = shell.run("schedule preview --count 2 -o json", *options).json.get("ticks", [])
    assert [tick["local"][:16] for tick in ticks] == times


@pytest.mark.parametrize(
    "mistake",
    ["0 9 */14 * *", "0 9 */40 * *", "*/45 9-17 * * *", "*/90 * * * 1-5", "30 */13 * * *"],
)
def test_interval_is_not_advised_if_it_would_lose_a_field(shell, mistake):
    warned = lint(shell, mistake, "Pacific/Auckland")
    assert warned.code == 1
    assert "@every" not in warned.out + warned.err


@pytest.mark.parametrize("interval", ["336h", "45m", "48h"])
def test_cron_fields_are_not_advised_for_an_interval_that_they_cannot_keep(shell, interval):
    warned = lint(shell, f"@every {interval}", "Pacific/Auckland")
    assert "Pacific/Auckland does not affect when it fires" in warned.out + warned.err
    assert "cron fields" not in warned.out + warned.err
