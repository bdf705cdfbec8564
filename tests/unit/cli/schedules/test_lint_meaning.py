"""`schedule lint` shows when each schedule runs, without changing its results."""

import pytest

FRIDAYS = """
name: payroll
schedule: 0 9 * * FRI
timeZone: Europe/Berlin
startTime: "2100-03-15T00:00:00Z"
jobTemplate: {queue: q, name: n}
"""
both_modes = pytest.mark.parametrize("mode", ["", "--server"])


@both_modes
def test_description_and_three_local_times_go_to_standard_error(shell, mode):
    result = shell.run(f"schedule lint --strict {mode} -", stdin=FRIDAYS)
    assert (result.code, result.out) == (0, "stdin: payroll: ok\n")
    description, times = result.err.splitlines()
    assert description.startswith("payroll: ")
    assert "Friday" in description
    assert times == (
        "  next: 2100-03-19T09:00:00+01:00, 2100-03-26T09:00:00+01:00, 2100-04-02T09:00:00+02:00"
    )


@both_modes
def test_schedule_that_never_runs(shell, mode):
    result = shell.run(f"schedule lint {mode} -", stdin=FRIDAYS.replace("0 9 * * FRI", "'@manual'"))
    assert result.err.endswith("  next: none\n")


@both_modes
def test_invalid_schedule_has_no_times(shell, mode):
    result = shell.run(f"schedule lint {mode} -", stdin=FRIDAYS.replace("0 9", "0 25"))
    assert result.code == 1
    assert "next:" not in result.err


def test_first_run_during_a_clock_change_gets_no_warning(shell):
    document = FRIDAYS.replace("0 9 * * FRI", "'*/15 * * * *'").replace("2100-03-15", "2100-10-31")
    result = shell.run("schedule lint --strict -", stdin=document)
    assert (result.code, result.out) == (0, "stdin: payroll: ok\n")


def test_json_output_stays_valid(shell):
    result = shell.run("schedule lint -o json -", stdin=FRIDAYS)
    assert [item["problem"] for item in result.json["items"]] == [""]
    assert "next: 2100-03-19" in result.err


def test_quiet_omits_it(shell):
    assert shell.run("schedule lint --quiet -", stdin=FRIDAYS).err == ""
