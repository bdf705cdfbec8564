"""Lists the wrong results of releases that later versions correct. Any other difference is a break.

Each function recognizes one correction, and its docstring is the reason. It examines one piece of
work or one response, so it cannot excuse anything else that differs in the same action. It judges
from the program and the worker's ledger, and never from a reason that the broker gives.
"""

import re

from tests.compatibility.comparison import evidence
from tests.compatibility.comparison.ledger import DENIED
from tests.compatibility.comparison.versions import VERSION_0_7, VERSION_0_8, VERSION_0_9

_TIMESTAMP = re.compile(r"\d{4}-\d\d-\d\dT")

# Corrections of version 0.7


def kept_run(difference, change):
    """Version 0.7 removed jobs of a run that a person could still approve, retry or cancel."""
    return evidence.has_more_jobs(difference) and change.before < change.after


def response_about_kept_run(difference):
    """For the same reason, it refused a request about such a run."""
    was_refused = all(one.result in ("status 5", "status 9") for one in difference.lost_responses)
    return evidence.has_more_jobs(difference) and was_refused


def queue_of_kept_run(difference):
    """An obliterated queue exists only while it has jobs, and version 0.7 removed them sooner."""
    lost = [(one.operation, one.result) for one in difference.lost_responses]
    not_found = [[(method, "status 5")] for method in ("ResumeQueue", "ObliterateQueue")]
    was_obliterated = bool(evidence.requests(difference.actions, "ObliterateQueue"))
    return was_obliterated and lost in not_found and not difference.gained_responses


# Corrections of version 0.8


def repeated_tick(difference, change):
    """A repair, or a retry or redrive by filter, repeated a tick's work that another run does."""
    is_repeat = change.work.scheduler and change.before > change.after > 0
    return is_repeat and difference.is_caused_by(evidence.selects_runs, change)


def repeated_failure(difference, change):
    """They also retried a run, which failed again, although its tick had an unfinished run."""
    only_failures = {run.outcome for run in change.lost} == {"FAIL"}
    has_other_run = change.work.scheduler and change.is_shifted and len(change.shared) > 1
    return only_failures and has_other_run and evidence.selects_runs(difference.actions[-1])


def nothing_left_to_retry(difference):
    """A filter that matches only such repeats exits with 4, because it now skips them all."""
    runs_less = any(change.before > change.after for change in difference.changes)
    is_filter = evidence.is_filter(difference.actions[-1])
    return is_filter and evidence.exit_codes(difference) == ("exit 0", "exit 4") and runs_less


def tick_of_an_outage(difference, change):
    """With the policies All and Forbid, only the oldest tick of an outage ran."""
    if not change.is_rescued or not evidence.follows_outage_in_turn(difference, change):
        return False
    return difference.vanishes_in(evidence.without_outages(difference.actions), change)


def displaced_tick(difference, change):
    """A regular tick was skipped because of a repair's run."""
    return _is_tick_that_waits_for(evidence.is_repair, difference, change)


def job_in_old_queue(difference, change):
    """A repair retried a single job in a queue that its scheduler had left."""
    spec = evidence.latest_spec(difference.actions, change.work.scheduler)
    if "job" not in spec or change.before != change.after:
        return False
    queue = spec["job"]["queue"]
    has_left = change.lost and all(run.queue != queue for run in change.lost)
    has_repair = any(map(evidence.is_repair, difference.actions))
    return has_repair and has_left and all(run.queue == queue for run in change.gained)


def freed_custom_id(difference, change):
    """A job that was kept past its retention still held its custom ID, and prevented new work."""
    if change.before >= change.after or not evidence.has_expired_id(difference.released_steps):
        return False
    return difference.vanishes_in(evidence.without_custom_ids(difference.actions), change)


def response_about_freed_id(difference):
    """For the same reason, an add or a lookup found that job, or a flow was refused."""
    lost = {one.result for one in difference.lost_responses}
    gained = {(one.operation, one.result) for one in difference.gained_responses}
    was_found = lost <= {"existing", "status 6"} and gained <= {("GetJob", "status 5")}
    return was_found and evidence.has_expired_id(difference.released_steps[-2:])


def response_about_reused_id(difference):
    """The work that the freed ID allowed then held that ID itself, so a later flow is refused."""
    gained = {one.result for one in difference.gained_responses}
    is_refused = gained == {"status 6"} and not difference.lost_responses
    return is_refused and evidence.has_reused_id(difference)


# Corrections of version 0.9


def manual_replacement(difference, change):
    """A filter skipped a failed manual run, because the tick's own, earlier run stood for it."""
    has_manual_failure = evidence.has_manual_failure(difference, change.work.period)
    if not has_manual_failure or change.after < change.before:
        return False
    if change.before == change.after:
        return bool(change.gained) and all(run.is_by_hand for run in change.gained)
    return change.is_rescued and difference.is_caused_by(evidence.is_filter, change)


def failure_outside_filter(difference, change):
    """A filter skipped a tick's failed run, because a later one had failed in another queue."""
    failed_in = {run.queue for run in change.shared if run.outcome == "FAIL"}
    is_caused_by_filter = difference.is_caused_by(evidence.is_filter, change)
    return len(failed_in) > 1 and _was_left_out(difference, change) and is_caused_by_filter


def other_time(difference, change):
    """A manual run stood for a tick although it had another `$(run.time)` as its input."""
    is_for_a_time = bool(_TIMESTAMP.search(change.work.data))
    was_left_out = change.is_rescued or evidence.resumes_failed_runs(difference, change)
    return (
        is_for_a_time and was_left_out and difference.is_caused_by(evidence.is_manual_run, change)
    )


def repeat_for_other_period(difference, change):
    """Run again with another time stood for the old tick, and not for the one at that time."""
    is_corrected = _was_left_out(difference, change) or change.before > change.after
    return is_corrected and difference.is_caused_by(evidence.runs_again, change)


def something_to_retry(difference):
    """A filter that skipped all its runs for these reasons exited with 4."""
    rescues = any(change.before < change.after for change in difference.changes)
    is_filter = evidence.is_filter(difference.actions[-1])
    return is_filter and evidence.exit_codes(difference) == ("exit 4", "exit 0") and rescues


def flow_in_old_queue(difference, change):
    """A repair refused to finish a flow in a queue that its template had left."""
    if not _was_left_out(difference, change) or not evidence.has_left_a_queue(difference.actions):
        return False
    return difference.is_caused_by(evidence.is_repair, change)


def tick_after_second_repair(difference, change):
    """A second repair made the first one's run cost a regular tick."""
    return _is_tick_that_waits_for(evidence.cancels_repair, difference, change)


def tick_after_retry(difference, change):
    """Under Forbid, a manual retry made the next tick skip."""
    is_forbid = evidence.has_policy(difference, change, "FORBID")
    return is_forbid and _is_tick_that_waits_for(evidence.is_retry, difference, change)


def turn_after_slow_stop(difference, change):
    """Under Replace, a repair lost its turn if the run that it had replaced stopped slowly."""
    has_repair = any(map(evidence.is_repair, difference.actions))
    was_slow = ("set_pace", "slow") in difference.actions
    is_replace = evidence.has_policy(difference, change, "REPLACE")
    return is_replace and has_repair and was_slow and change.before == change.after == 1


def scope_of_cancellation(difference):
    """`schedule repair --cancel` failed for a token that had only the admin scope."""
    gained = [(one.token, one.result) for one in difference.gained_responses]
    was_denied = ("admin", DENIED) in [one[1:] for one in difference.lost_responses]
    is_cancellation = evidence.cancels_repair(difference.actions[-1])
    return is_cancellation and was_denied and gained == [("admin", "exit 0")]


def _was_left_out(difference, change):
    return change.is_rescued or evidence.resumes_failed_runs(difference, change)


def _is_tick_that_waits_for(is_cause, difference, change):
    """Return whether a tick came after an action, and only for that reason did not run before."""
    if not change.is_rescued or change.shared:
        return False
    is_later = evidence.ends_after(is_cause, difference, change)
    return is_later and difference.is_caused_by(is_cause, change)


_WORK_UP_TO_0_8 = (tick_of_an_outage, job_in_old_queue, repeated_tick, freed_custom_id)
OF_WORK = {
    VERSION_0_7: (kept_run, *_WORK_UP_TO_0_8),
    VERSION_0_8: (*_WORK_UP_TO_0_8, repeated_failure, displaced_tick, tick_after_retry),
    VERSION_0_9: (
        manual_replacement,
        failure_outside_filter,
        other_time,
        repeat_for_other_period,
        flow_in_old_queue,
        tick_after_second_repair,
        tick_after_retry,
        turn_after_slow_stop,
    ),
}
OF_RESPONSES = {
    VERSION_0_7: (response_about_kept_run, queue_of_kept_run, response_about_freed_id),
    VERSION_0_8: (nothing_left_to_retry, response_about_freed_id, response_about_reused_id),
    VERSION_0_9: (something_to_retry, scope_of_cancellation),
}
