"""Examines a program and its ledger for the conditions of each correction."""

import json
import re
from itertools import pairwise

from tests.compatibility.comparison.programs import QUEUES, TURN_MS

_IN_TURN = {"catch_up": "CATCH_UP_POLICY_ALL", "concurrency_policy": "CONCURRENCY_POLICY_FORBID"}


def is_command(action, *prefixes):
    return action[0] == "command" and action[1].startswith(prefixes)


def is_repair(action):
    return is_command(action, "schedule repair")


def cancels_repair(action):
    return is_repair(action) and action[1].endswith("--cancel")


def is_filter(action):
    is_request = action[0] in ("retry_failed", "redrive")
    return is_request or is_command(action, "job retry --", "job redrive --")


def is_retry(action):
    by_id = is_command(action, "job retry", "flow retry", "job redrive")
    return by_id or is_filter(action) or action[0] == "retry_flow"


def selects_runs(action):
    """Return whether the broker, and not a person, chooses the runs that an action repeats."""
    return is_repair(action) or is_filter(action)


def runs_again(action):
    return action[0] == "run_again"


def is_manual_run(action):
    return runs_again(action) or is_command(action, "schedule run", "flow run")


def requests(actions, method):
    """Return the fields of each call of a method."""
    return [action[2] for action in actions if action[:2] == ("request", method)]


def latest_spec(actions, name):
    """Return the last definition of a scheduler, which is empty if there is none."""
    schedulers = [fields["scheduler"] for fields in requests(actions, "UpsertScheduler")]
    return {one["name"]: one["spec"] for one in schedulers}.get(name, {})


def has_policy(difference, change, policy):
    """Return whether the work's scheduler has a concurrency policy, such as FORBID."""
    spec = latest_spec(difference.actions, change.work.scheduler)
    return spec.get("concurrency_policy") == f"CONCURRENCY_POLICY_{policy}"


def exit_codes(difference):
    """Return a command's results on both versions, or None if they needed different tokens."""
    lost, gained = difference.lost_responses, difference.gained_responses
    if len(lost) == len(gained) == 1 and lost[0].token == gained[0].token:
        return lost[0].result, gained[0].result
    return None


def has_more_jobs(difference):
    """Return whether the flows that the action concerns have more jobs on the later version."""
    before, after = (
        step.facts.get("stored_jobs", 0) for step in (difference.before, difference.after)
    )
    return before < after


def follows_outage_in_turn(difference, change):
    """Return whether work is for a time since an outage, during which its ticks took turns."""
    period_ms = difference.program.period_ms
    for position, action in enumerate(difference.actions):
        if action[0] != "stop_broker":
            continue
        spec = latest_spec(difference.actions[:position], change.work.scheduler)
        end_ms = difference.later_steps[position].now_ms
        start_ms = end_ms - (action[1] + 1) * TURN_MS
        if spec.items() >= _IN_TURN.items() and start_ms // period_ms <= change.work.period:
            return True
    return False


def without_outages(actions):
    return [("wait", one[1] + 1) if one[0] == "stop_broker" else one for one in actions]


def ends_after(is_cause, difference, change):
    """Return whether the work's period ends after one of the selected actions."""
    end_ms = (change.work.period + 1) * difference.program.period_ms
    steps = zip(difference.actions, difference.later_steps, strict=True)
    return any(is_cause(action) and step.now_ms < end_ms for action, step in steps)


def resumes_failed_runs(difference, change):
    """Return whether work is done more often, but only once for each failed run with its input."""
    period_ms = difference.program.period_ms
    failures = [
        run
        for run in difference.earlier_runs
        if run.outcome == "FAIL"
        and run.work(period_ms)._replace(handler=change.work.handler) == change.work
    ]
    return 0 < change.after - change.before <= len(failures)


def has_manual_failure(difference, period):
    return any(
        run.is_by_hand and run.outcome == "FAIL"
        for run in difference.earlier_runs
        if run.time_ms // difference.program.period_ms == period
    )


def has_left_a_queue(actions):
    """Return whether an edit of a template has removed one of its queues."""
    templates = map(json.dumps, requests(actions, "UpsertFlowTemplate"))
    queues = [{queue for queue in QUEUES if queue in template} for template in templates]
    return any(earlier - later for earlier, later in pairwise(queues))


def has_expired_id(steps):
    """Return whether a step of a flow held its custom ID a day after it had finished."""
    return any(step.facts["held_ids_after"] for step in steps)


def has_reused_id(difference):
    """Return whether the later version freed a custom ID sooner, and new work now holds it."""
    *earlier, (before, after) = (
        (released.facts["held_ids_after"], later.facts["held_ids_after"])
        for released, later in zip(difference.released_steps, difference.later_steps, strict=True)
    )
    freed = {name for released, later in earlier for name in released if name not in later}
    return any(name in freed and name not in before for name in after)


def without_custom_ids(actions):
    return json.loads(re.sub(r'"custom_id": "[^"]*"', '"custom_id": ""', json.dumps(actions)))


def has_optional_steps(actions):
    text = json.dumps(actions)
    return '"optional": true' in text or "CHILD_FAILURE_POLICY_IGNORE" in text
