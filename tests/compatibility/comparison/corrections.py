"""Lists the wrong results of releases that later versions correct. Any other difference is a break.

Each function recognizes one correction, and its docstring is the reason.
"""

VERSION_0_7 = "3b696691"
VERSION_0_8 = "1c729800"
_QUEUE_METHODS = ("ResumeQueue", "ObliterateQueue")
_IN_TURN = {"catch_up": "CATCH_UP_POLICY_ALL", "concurrency_policy": "CONCURRENCY_POLICY_FORBID"}


def kept_run(difference):
    """Version 0.7 removed jobs of a run that a person could still approve, retry or cancel."""
    return _has_more_jobs(difference) and not difference.lost_runs


def ignored_step_of_kept_run(difference):
    """Version 0.7 retried a failed step once it had removed the run that completed without it."""
    is_skipped = "JOB_STATE" in difference.after["facts"].get("skip_reasons", ())
    return _has_more_jobs(difference) and is_skipped and _only_lost_ticks(difference)


def queue_of_kept_run(difference):
    """An obliterated queue exists only while it has jobs, and version 0.7 removed them sooner."""
    methods = [action[1] for action in difference.actions if action[0] == "request"]
    not_found = [[f"{method} was refused with code 5"] for method in _QUEUE_METHODS]
    return "ObliterateQueue" in methods and difference.lost in not_found and not difference.gained


def ticks_of_an_outage(difference):
    """With the policies All and Forbid, only the oldest tick of an outage ran."""
    specs = {}
    catching_up = set()
    for name, *arguments in difference.actions:
        if name == "request" and arguments[0] == "UpsertScheduler":
            scheduler = arguments[1]["scheduler"]
            specs[scheduler["name"]] = scheduler["spec"]
        elif name == "stop_broker":
            catching_up |= {one for one, spec in specs.items() if spec.items() >= _IN_TURN.items()}
    are_caught_up = [
        any(f"scheduler {one!r}" in effect for one in catching_up) for effect in difference.gained
    ]
    # A tick that waits behind the older ones runs at a later hour.
    lost, gained = (
        {effect.partition(": ")[2] for effect in effects}
        for effects in (difference.lost, difference.gained)
    )
    return bool(are_caught_up) and all(are_caught_up) and lost <= gained


def freed_custom_id(difference):
    """In version 0.8, a job that was kept past its retention still held its custom ID."""
    # A run that the ID prevented may have its first effect several actions later.
    steps = zip(difference.released_steps, difference.later_steps, strict=True)
    return not difference.lost_runs and any(
        set(before["facts"]["held_ids_after"]) - set(after["facts"]["held_ids_after"])
        for before, after in steps
    )


def id_of_deleted_history(difference):
    """The expired runs of a deleted scheduler held their custom IDs until the next pruning pass."""
    is_same_instant = False
    for action in difference.actions:
        if action[:2] == ("request", "DeleteScheduler"):
            is_same_instant = True
        elif action[0] in ("wait", "stop_broker"):
            is_same_instant = False
    was_held = bool(difference.before["facts"]["held_ids_after"])
    was_refused = any(effect.endswith("with code 6") for effect in difference.lost)
    return is_same_instant and was_held and was_refused and not difference.lost_runs


def id_that_expired_in_an_outage(difference):
    """After an outage, a tick was skipped for an expired ID that no pruning pass had freed yet."""
    if difference.actions[-1][0] != "stop_broker" or difference.lost:
        return False
    earlier, current = (step["facts"]["held_ids_after"] for step in difference.released_steps[-2:])
    return bool(set(earlier) - set(current))


def redriven_tick(difference):
    """In version 0.7, a removed job that was redriven lost its scheduler and its tick."""
    before, after = (
        [effect.partition(", scheduler ")[0] for effect in step["effects"]]
        for step in (difference.before, difference.after)
    )
    return difference.actions[-1] == ("redrive",) and before == after


def tick_with_another_run(difference):
    """A retry or redrive by filter repeated a tick for which another run stands."""
    # A retried run that waits for a slot has its first effect during the next action.
    steps = difference.later_steps[-2:]
    reasons = [reason for step in steps for reason in step["facts"].get("skip_reasons", ())]
    is_skipped = "TICK_COMPLETED" in reasons or "TICK_HAS_OTHER_RUN" in reasons
    return is_skipped and _only_lost_ticks(difference)


def _has_more_jobs(difference):
    before = difference.before["facts"].get("stored_jobs", 0)
    after = difference.after["facts"].get("stored_jobs", 0)
    return before < after


def _only_lost_ticks(difference):
    """Return whether the later version only leaves out runs that belong to a scheduler's ticks."""
    are_ticks = all(not effect.endswith("tick 0") for effect in difference.lost_runs)
    return are_ticks and difference.lost == difference.lost_runs and not difference.gained


_UP_TO_0_8 = (
    tick_with_another_run,
    ticks_of_an_outage,
    id_of_deleted_history,
    id_that_expired_in_an_outage,
)
BY_RELEASE = {
    VERSION_0_7: (
        *_UP_TO_0_8,
        kept_run,
        ignored_step_of_kept_run,
        queue_of_kept_run,
        redriven_tick,
    ),
    VERSION_0_8: (*_UP_TO_0_8, freed_custom_id),
}
