"""Applies the shared check of effects to a history of recoveries.

A pod that exits with 0 has had its effect. Its key names the FlowRun or the tick, and not the flow,
because a rebuild can give the same request another flow.
"""

import math
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple

from anvilmq_proto.v1 import scheduler_service_pb2 as schedulers
from bench.pod_scale.node import variables
from tests.e2e.campaign.record import condition
from tests.e2e.campaign.recovery.repository import Origin, positions
from tests.support.effects import Cause, Effects, Fault

_ALWAYS_NEW = (Origin.HOOK, Origin.AGAIN)
_CATCH_UP_WARNING = "schedules then catch up on their ticks since the restore"


class Backup(NamedTuple):
    """A backup, and what the broker showed just before it. `at` is a Unix time.

    Attributes:
        finished: The keys of the work that was completed.
        accepted: The IDs of the flows that FlowRuns had started.
    """

    name: str
    at: float
    finished: frozenset
    accepted: frozenset


class Restore(NamedTuple):
    """The start of a broker on a backup, and the broker's description of it.

    Attributes:
        started_at: When its process started, as a value of `time.monotonic`.
        launched_at: The same moment as a Unix time.
        serving_at: The Unix time at which it was seen to serve.
    """

    backup: Backup
    started_at: float
    launched_at: float
    serving_at: float
    shown: str


class Interruption(NamedTuple):
    """The end of attempts whose success the broker could not learn, as their pods were taken away.

    Attributes:
        at: When their work could start again, as a value of `time.monotonic`.
        prefix: The start of the keys that it affected.
        finished: The keys of the work that the broker showed as completed.
    """

    at: float
    prefix: str
    finished: frozenset
    shown: str


@dataclass
class Suspension:
    """The Unix times at which a suspension was shown to be in effect, and at which it ended."""

    scheduler: str
    confirmed_at: float = math.inf
    ended_at: float = math.inf


@dataclass
class Evidence:
    """The actions of a history, and the broker's state at its end.

    Attributes:
        periods: The Unix times between which each scheduler's ticks are judged.
        ticks: The history of each scheduler.
        failures: The message of each flow that did not complete, by ID.
        recreations: The Unix times at which FlowRuns were recreated on an intact database.
    """

    restores: list[Restore] = field(default_factory=list)
    recreations: list[float] = field(default_factory=list)
    interruptions: list[Interruption] = field(default_factory=list)
    suspensions: list[Suspension] = field(default_factory=list)
    periods: dict[str, tuple[float, float]] = field(default_factory=dict)
    ticks: dict[str, list] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)


def tick_of(pod):
    """Return the Unix time of a pod's tick, or None."""
    text = variables(pod.container.pod).get("ANVILMQ_JOB_TICK_AT")
    return datetime.fromisoformat(text).timestamp() if pod.scheduler else None


def key_of(pod):
    """Return the business key of a pod's work."""
    if pod.scheduler:
        return _tick_key(pod.scheduler, tick_of(pod), pod.position)
    return _run_key(pod.position, pod.run)


def _run_key(position, flow_id):
    """Return the key of a FlowRun's work, which depends on when that work is requested again."""
    origin = Origin[position.partition("-")[0].upper()]
    if origin in _ALWAYS_NEW:
        return f"{position} of {flow_id}"
    return position


def judge(record, repository, evidence):
    """Return the violations and the counts of excuses."""
    effects = Effects(time.monotonic)
    _record_effects(effects, record, evidence)
    for run in repository.runs:
        _judge_run(effects, record, evidence, run)
    for scheduler in repository.schedulers:
        _judge_ticks(effects, record, evidence, scheduler)
    return effects.judge()


def _tick_key(scheduler, at, position):
    return f"{position} for {scheduler} at {datetime.fromtimestamp(at, UTC):%H:%M:%S}"


def _record_effects(effects, record, evidence):
    last_successes = {}
    for pod in record.pods:
        key = key_of(pod)
        suspension = _suspension_of(evidence, pod)
        if suspension and not _was_lost_in_restore(record, evidence, suspension, pod):
            effects.report(Fault.SUSPENDED, key, f"pod {pod.name} started")
        if pod.container.exit_code != 0:
            continue
        restores = [one for one in evidence.restores if one.started_at < pod.started_at]
        earlier = last_successes.get(key)
        if earlier and restores:
            restore = restores[-1]
            if earlier.started_at < restore.started_at and key not in restore.backup.finished:
                event = effects.inject("restore", Cause.RESTORE, at=pod.started_at)
                effects.excuse_repeat(key, event, shown=restore.shown)
        for one in evidence.interruptions if earlier else ():
            is_between = earlier.started_at < one.at < pod.started_at
            if is_between and key.startswith(one.prefix) and key not in one.finished:
                event = effects.inject("interruption", Cause.ATTEMPT, at=pod.started_at)
                effects.excuse_repeat(key, event, shown=one.shown)
                break
        effects.record(key, by=f"{pod.name} of {pod.run}", at=pod.ended_at)
        last_successes[key] = pod


def _suspension_of(evidence, pod):
    """Return the suspension in which a pod's tick fell, or None."""
    for one in evidence.suspensions:
        if one.scheduler == pod.scheduler and one.confirmed_at < tick_of(pod) < one.ended_at:
            return one
    return None


def _was_lost_in_restore(record, evidence, suspension, pod):
    """Return whether a pod caught up on a suspension that the restored broker could not know of."""
    restores = [one for one in evidence.restores if one.started_at < pod.started_at]
    if not restores:
        return False
    restore = restores[-1]
    if not restore.backup.at < suspension.confirmed_at < restore.launched_at < tick_of(pod):
        return False
    versions = _versions_between(record, pod.scheduler, restore.started_at, pod.started_at)
    if not versions or versions[-1]["spec"]["suspend"]:
        return False
    if any(map(_could_pass_on_suspension, versions)):
        return False
    brokers = _versions_between(record, "default", restore.started_at, pod.started_at)
    return any(_CATCH_UP_WARNING in condition(one, "Ready").get("message", "") for one in brokers)


def _could_pass_on_suspension(scheduler):
    """Return whether the operator has examined a suspended JobScheduler while it had a broker."""
    reason = condition(scheduler, "Ready").get("reason")
    return scheduler["spec"]["suspend"] and reason not in (None, "BrokerMissing", "BrokerNotReady")


def _versions_between(record, name, start, end):
    """Return the versions of a resource that existed at any time in a period."""
    earlier = [version for at, version in record.versions[name] if at <= start]
    later = [version for at, version in record.versions[name] if start < at < end]
    return [version for version in (*earlier[-1:], *later) if version]


def _judge_run(effects, record, evidence, run):
    versions = [version for _, version in record.versions[run.name] if version]
    flow_id = versions[-1].get("status", {}).get("flowId")
    live = record.live["flowruns"].get(run.name)
    if live is None and flow_id is None:
        return  # It is not in Git, and was lost with the cluster before it was submitted.
    outcome = condition(live, "Succeeded") if live else {}
    keys = [_run_key(key, flow_id) for key in positions(run.template, run.name)]
    if run.origin in _ALWAYS_NEW:
        owners = {
            version["metadata"]["uid"]
            for version in versions
            if version.get("status", {}).get("flowId") == flow_id
        }
        if flow_id and len(owners) > 1:
            effects.report(Fault.MISSING, run.name, f"it shows an earlier sync's flow {flow_id}")
    excuse = None
    # A flow that the test's deletion has cancelled cannot be retried once a restore has lost it.
    was_deleted = outcome.get("reason") == "Cancelled" and evidence.recreations
    if live is None or outcome.get("reason") == "FlowNotFound" or was_deleted:
        for restore in evidence.restores:
            if run.created_at < restore.started_at and flow_id not in restore.backup.accepted:
                excuse = (Cause.RESTORE, restore.shown)
    if live:
        shown = f"{run.name} is {outcome.get('reason')}: {outcome.get('message')}"
    else:
        shown = f"flow {flow_id} is {evidence.failures.get(flow_id, 'completed or missing')}"
    is_completed = outcome.get("status") == "True" if live else flow_id not in evidence.failures
    _judge_work(effects, keys, shown, excuse, is_shown_as_done=is_completed and not excuse)


def _judge_ticks(effects, record, evidence, scheduler):
    interval = scheduler.fields["everySeconds"]
    first, last = evidence.periods[scheduler.name]
    if scheduler.template:
        steps = list(positions(scheduler.template, scheduler.template.name))
    else:
        steps = [scheduler.name]
    for at in range(math.ceil(first / interval) * interval, int(last), interval):
        keys = [_tick_key(scheduler.name, at, step) for step in steps]
        ticks = evidence.ticks[scheduler.name]
        tick = next((one for one in ticks if one.at_ms <= at * 1_000 <= one.last_at_ms), None)
        if tick is None:
            # Without a record, nobody can tell whether to run the tick again.
            state = "ran" if effects.is_done(keys[0]) else "never ran"
            effects.report(Fault.UNRECORDED, keys[0], f"it {state}, and the history omits it")
            continue
        shown = f"{schedulers.TickOutcome.Name(tick.outcome)}: {tick.message}"
        cause = _cause_of_lost_tick(evidence, scheduler, at, keys, tick.outcome)
        if _gave_way_to_later_tick(record, scheduler, tick):
            cause = Cause.POLICY
        is_completed = tick.outcome == schedulers.TICK_OUTCOME_COMPLETED
        _judge_work(effects, keys, shown, cause and (cause, shown), is_shown_as_done=is_completed)


def _cause_of_lost_tick(evidence, scheduler, at, keys, outcome):
    """Return the cause that the history gives for a tick's outcome, if the test provided it."""
    if outcome == schedulers.TICK_OUTCOME_UNKNOWN:
        # A tick can be due, but not yet have fired, as the backup begins.
        latest = at + scheduler.fields["everySeconds"]
        for restore in evidence.restores:
            # Under Forbid, it can also wait behind the ticks that are being caught up.
            could_wait = scheduler.forbids_overlap and restore.backup.finished.isdisjoint(keys)
            if (restore.backup.at < latest or could_wait) and at < restore.serving_at:
                return Cause.RESTORE
    elif outcome == schedulers.TICK_OUTCOME_MISSED:
        if scheduler.fields["catchUpPolicy"] != "All":
            return Cause.POLICY
    elif outcome == schedulers.TICK_OUTCOME_SKIPPED:
        if scheduler.forbids_overlap:
            return Cause.POLICY
        # A restore can bring back a suspension that has ended.
        if any(one.scheduler == scheduler.name for one in evidence.suspensions):
            return Cause.PERSON
    return None


def _gave_way_to_later_tick(record, scheduler, tick):
    """Return whether a run was replaced while it waited for the runner, as a CronJob's would be."""
    only_latest_waits = scheduler.job is not None and scheduler.fields["catchUpPolicy"] != "All"
    is_replaced = tick.outcome == schedulers.TICK_OUTCOME_CANCELLED and "replaced" in tick.message
    has_had_pod = any(
        pod.job_id == tick.run_id and tick_of(pod) == tick.at_ms / 1_000 for pod in record.pods
    )
    return only_latest_waits and is_replaced and not has_had_pod


def _judge_work(effects, keys, shown, excuse, *, is_shown_as_done):
    """Require the effects of one run. `excuse` is a cause and its explanation, or None."""
    for key in keys:
        if is_shown_as_done:
            effects.shown_as_done(key, shown)
        elif excuse:
            cause, explanation = excuse
            effects.expect(key)
            effects.excuse_loss(key, effects.inject(shown, cause), shown=explanation)
        elif not effects.is_done(key):
            effects.report(Fault.MISSING, key, shown)
    if not is_shown_as_done and not excuse and all(map(effects.is_done, keys)):
        # No pod fails, and this would make a person repeat the run.
        effects.report(Fault.FALSE_ALARM, keys[0], shown)
