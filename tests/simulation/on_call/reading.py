"""How the person on call understands the CLI's output."""

import re
from collections import defaultdict
from typing import NamedTuple

NOT_DONE = ("failed", "cancelled", "skipped", "missed")

_WARNING = re.compile(r"warning:|error:|although|may have done|may repeat")
_HARMLESS = re.compile(
    r"warning: skipping|is skipped, because"  # The command leaves that work alone.
    r"|cleanup would run"  # Clean-up is meant to run again.
    r"|has the (Forbid|Replace|Coalesce) policy"  # This is about when the work runs.
)
_CAVEAT = re.compile(
    r"\(.*(may (have (done|undone|run|completed)|repeat)|again"
    r"|in progress|is done|is scheduled|run to retry)"
)
_TIME = r"\d{4}-\d\d-\d\dT[\d:]+[+-][\d:]{5}"


class Row(NamedTuple):
    """A line of a schedule's history."""

    time: str
    outcome: str
    run: str
    text: str


def warnings(output):
    """Return the lines that make the person doubt whether the work should run."""
    lines = output.splitlines()
    return [line for line in lines if _WARNING.search(line) and not _HARMLESS.search(line)]


def unannounced(dry_run, output):
    """Return the warnings of a command that its dry run did not print."""
    sentences = re.findall(r"^warning: (?:(?:job|flow) \S+: )?(.*)", output, re.MULTILINE)
    # By the time a filter reaches a moved tick, it has retried the run at the tick's other time.
    announced = dry_run + dry_run.replace("has a run to retry at", "is in progress at")
    return [sentence for sentence in sentences if sentence not in announced]


def history(scenario, output):
    """Return the rows of `schedule history` by period."""
    rows = defaultdict(list)
    for match in re.finditer(rf"^({_TIME}) +(\w+)(.*)", output, re.MULTILINE):
        time, outcome, rest = match.groups()
        until = re.search(rf"ticks until ({_TIME})", rest)
        run = re.search(r"\b[0-9a-zA-Z-]{20,}\b", rest)
        last = scenario.period_of(until[1] if until else time)
        for period in range(scenario.period_of(time), last + 1):
            rows[period].append(Row(time, outcome, run[0] if run else "", match[0]))
    return rows


def named_periods(scenario, row):
    """Return the periods of the times in a row."""
    return {scenario.period_of(time) for time in re.findall(_TIME, row.text)}


def planned_actions(scenario, output):
    """Return what the plan of a repair does, by period. It omits the periods that do not run."""
    row = rf"^({_TIME}) +\w+(?: \((\d+) ticks\))? +((?:retry|start a new run).*)"
    actions = {}
    for time, count, action in re.findall(row, output, re.MULTILINE):
        first = scenario.period_of(time)
        actions |= dict.fromkeys(range(first, first + int(count or 1)), action)
    return actions


def has_caveat(action):
    """Return whether a tick's action warns that it may repeat that tick's work."""
    return bool(_CAVEAT.search(action))


def has_any_note(plan, actions):
    """Return whether a plan says anything that would make a person stop and think."""
    return bool(_WARNING.search(plan)) or any("(" in action for action in actions.values())


def admits_gap(output):
    """Return whether a history or a plan says that it has no record of some period."""
    return "no record" in output


def is_waiting(row):
    """Return whether the history says that a tick is due, but has no run yet."""
    return "it is waiting" in row.text


def is_dropped(row):
    return row.outcome in ("skipped", "missed")


def is_missed(row):
    return row.outcome == "missed"


def blames_overlap(row):
    return row.outcome == "skipped" and bool(re.search("earlier run|took too long", row.text))


def blames_suspension(row):
    return row.outcome == "skipped" and "suspended" in row.text


def blames_edit(row):
    return row.outcome == "skipped" and "was changed" in row.text


def about_waiting_ticks(output):
    """Return the line in which a command says that it drops waiting ticks, or ""."""
    return _find_line(r"waiting (tick|run)|(tick|run)s? .*(is|are|was|were) waiting", output)


def about_repeated_tick(output):
    """Return the line in which an edit warns that a tick fires again, or ""."""
    return _find_line(r"warning:.*(again|repeat|twice)", output)


def about_repeat_of(scenario, period, output):
    """Return the line in which a dry run warns that it may repeat a period's work, or ""."""
    for line in warnings(output):
        match = re.search(rf"repeat.* at ({_TIME})", line)
        if match and scenario.period_of(match[1]) == period:
            return line
    return ""


def _find_line(pattern, output):
    return next((line for line in output.splitlines() if re.search(pattern, line)), "")


def may_be_done(row):
    """Return whether the history warns that an undone tick's work may have been done anyway."""
    return bool(re.search("may (have done|repeat) its work", row.text))
