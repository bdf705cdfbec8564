"""Lists the changes that later releases have shipped, although they can drop a run with some input.

They are not corrections. They stay because the releases that have them must keep working too. The
list for the latest release may only exchange one tick for another, as its upgrade steps must say.
"""

from tests.compatibility.comparison import evidence
from tests.compatibility.comparison.programs import HOUR_MS
from tests.compatibility.comparison.versions import VERSION_0_7, VERSION_0_8, VERSION_0_9
from tests.support.clock import START_MS


def ignored_step_of_kept_run(difference, change):
    """Version 0.7 retried a failed step once it had removed the run that completed without it."""
    has_failed = any(run.outcome == "FAIL" for run in change.shared)
    return (
        has_failed
        and change.before > change.after
        and evidence.is_filter(difference.actions[-1])
        and evidence.has_more_jobs(difference)
        and evidence.has_optional_steps(difference.actions)
    )


def redriven_tick(difference, change):
    """In version 0.7, the handler of a removed and redriven job saw no scheduler and no tick."""
    before, after = (
        sorted(run._replace(scheduler="", time_ms=0) for run in step.runs)
        for step in (difference.before, difference.after)
    )
    is_part = change.lost or change.gained
    return difference.actions[-1] == ("redrive",) and is_part and before == after


def overlap_with_delayed_tick(difference, change):
    """Since 0.9, a tick waits where it was skipped, and its slow run can overlap the next one."""
    spec = evidence.latest_spec(difference.actions, change.work.scheduler)
    if change.shared or spec.get("concurrency_policy") in (None, "CONCURRENCY_POLICY_ALLOW"):
        return False
    start_ms = change.work.period * difference.program.period_ms
    return any(
        run.time_ms < start_ms <= START_MS + run.hour * HOUR_MS
        for other in difference.changes
        if other.is_rescued and not other.shared
        for run in other.gained
    )


def overrun_after_retry(difference, change):
    """Since 0.10, a tick waits for a retry. If its run outlasts the interval, the next is skipped.

    Version 0.9 skipped the first of those two ticks instead.
    """
    if not overlap_with_delayed_tick(difference, change):
        return False
    ends = [run.hour for other in difference.changes if other.is_rescued for run in other.gained]
    start = max((run.hour for run in difference.earlier_runs if run.hour <= min(ends)), default=0)
    has_overrun = (max(ends) - start) * HOUR_MS > difference.program.period_ms
    is_forbid = evidence.has_policy(difference, change, "FORBID")
    return is_forbid and has_overrun and difference.is_caused_by(evidence.is_retry, change)


OF_WORK = {
    VERSION_0_7: (ignored_step_of_kept_run, redriven_tick),
    VERSION_0_8: (overlap_with_delayed_tick,),
    VERSION_0_9: (overrun_after_retry,),
}
