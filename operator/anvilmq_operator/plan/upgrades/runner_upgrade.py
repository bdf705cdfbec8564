"""Paces the move of the runners to a new image and to new defaults.

One working runner gets the new release first, as a *trial*. Another follows once each change that
reaches its pod is proven, and otherwise has a trial of its own. A failed trial returns to its
previous release, and the others keep theirs.
Annotations on the Deployments hold all of this state.
"""

from collections import Counter
from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_operator import conditions, model
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import pods, rollout
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.plan.upgrades import proof
from anvilmq_operator.plan.upgrades.proof import Values
from anvilmq_operator.reasons import Condition, Reason, Status
from anvilmq_operator.render import pool as render
from anvilmq_operator.render.pool import RunnerRelease
from anvilmq_pods import parts

RELEASE: Final = f"{model.GROUP}/runner-release"
TRIAL: Final = f"{model.GROUP}/runner-trial"
CHANGES: Final = f"{model.GROUP}/runner-changes"
CRASH_GRACE_MS: Final = 60_000
"""A container that fails earlier in a trial, as after one failed pull, may still recover."""
_SECTIONS: Final = ("defaults", "runner")
"""The parts of a release whose fields are proven separately."""


class Trial(msgspec.Struct, frozen=True, omit_defaults=True):
    """A runner's attempt to be the first with a release, which `target` identifies."""

    target: str
    previous: RunnerRelease
    time: str
    failure: str = ""


class Runner(msgspec.Struct, frozen=True):
    """The state of one runner's Deployment.

    Attributes:
        changes: The marks of the changes that reached its pod with `release`.
        is_ready: Whether it has a ready pod.
        is_rolled_out: Whether it has pods, which are all ready and up to date.
    """

    release: RunnerRelease
    trial: Trial | None = None
    changes: frozenset[str] = frozenset()
    is_ready: bool = False
    is_rolled_out: bool = False


class Fleet(msgspec.Struct, frozen=True):
    """The progress of the upgrade to the `target` release.

    Attributes:
        proven: The marks of its changes with which a runner has been ready.
        has_trial: Whether a trial is running.
        failed: A trial of it that has failed.
        has_candidate: Whether a working runner could try it.
    """

    target: RunnerRelease
    proven: frozenset[str] = frozenset()
    has_trial: bool = False
    failed: Trial | None = None
    has_candidate: bool = False


class Attempt(msgspec.Struct, frozen=True):
    """How a runner's pods are doing.

    Attributes:
        can_start: Whether its Broker is ready and it has replicas, without which it proves nothing.
        hindered_ms: When that was last false, or 0.
        crash: Why a container of its current pod cannot run, if that is known.
    """

    can_start: bool
    hindered_ms: int = 0
    crash: str = ""


class Decision(msgspec.Struct, frozen=True):
    """The release that a runner should have now, and the records to keep with it."""

    release: RunnerRelease
    trial: Trial | None = None
    changes: frozenset[str] = frozenset()

    @property
    def annotations(self) -> dict[str, str]:
        records = {RELEASE: self.release, TRIAL: self.trial, CHANGES: sorted(self.changes) or None}
        return {name: _encode(record) for name, record in records.items() if record is not None}


def read(deployment: Live, target: RunnerRelease) -> Runner | None:
    """Return the state of a pool's Deployment, or None if it runs the user's own worker."""
    image = render.runner_image(deployment)
    if image is None:
        return None
    annotations = deployment["metadata"].get("annotations") or {}
    recorded = _decode(annotations.get(RELEASE, ""), RunnerRelease)
    is_ready = pods.ready_replicas(deployment) > 0
    deduced = replace(target, image=image, declines_injection=render.declines_injection(deployment))
    return Runner(
        recorded or deduced,
        _decode(annotations.get(TRIAL, ""), Trial),
        _decode(annotations.get(CHANGES, ""), frozenset[str]) or frozenset(),
        is_ready=is_ready,
        is_rolled_out=is_ready and rollout.is_complete(deployment),
    )


def summarize(
    runners: Collection[Runner], candidates: Collection[Runner], target: RunnerRelease
) -> Fleet:
    """Summarize the runners. The `candidates` are those of them whose Brokers are ready."""
    trials = [runner.trial for runner in runners if runner.trial is not None]
    mark = _mark(target)
    working = [runner for runner in runners if runner.is_rolled_out and runner.release == target]
    return Fleet(
        target,
        proven=frozenset(change for runner in working for change in runner.changes),
        has_trial=any(not trial.failure for trial in trials),
        failed=next((trial for trial in trials if trial.failure and trial.target == mark), None),
        has_candidate=any(runner.is_ready and runner.release != target for runner in candidates),
    )


def due_changes(
    runner: Runner, target: RunnerRelease, render: Callable[[RunnerRelease], object]
) -> frozenset[str]:
    """Return the marks of the changes that reach a runner's pod, and that it has yet to complete.

    `render` renders the pool's Deployment from a release.
    """
    previous = _differences(_working_release(runner), target)
    if not previous:
        return frozenset()
    changed = proof.reaching_pod(previous, lambda values: render(_with_values(target, values)))
    return proof.marks(_values_of(target), changed)


def first_release(
    namespace: str, runners: Mapping[model.Key, Runner], fleet: Fleet
) -> RunnerRelease:
    """Return the release of a new runner. After a failed trial, it lacks the unproven changes."""
    target = fleet.target
    if fleet.failed is None:
        return target
    latest = _values_of(target)
    unset = _values_of(RunnerRelease(target.image, target.pull_policy))
    earlier = {
        key.namespace: _differences(_working_release(runner), target)
        for key, runner in runners.items()
        if _working_release(runner) != target
    }
    previous = {}
    for path, value in _differences(fleet.failed.previous, target).items():
        if proof.marks(latest, [path]) <= fleet.proven:
            continue
        if path != "image":
            previous[path] = _trusted_value(path, earlier, namespace, unset[path])
        elif rollout.is_same_repository(value, target.image):
            previous[path] = value
    return _with_values(target, previous)


def decide(
    runner: Runner,
    due: frozenset[str],
    attempt: Attempt,
    fleet: Fleet,
    timeout_ms: float,
    now_ms: int,
) -> Decision:
    """Return what an existing runner should have now. `due` is the result of `due_changes`."""
    if due <= fleet.proven:
        decision = Decision(fleet.target)
    else:
        decision = _await_proof(runner, attempt, fleet, timeout_ms, now_ms)
    if decision.release != fleet.target:
        return decision
    is_settled = runner.release == fleet.target and runner.trial is None
    return replace(decision, changes=runner.changes if is_settled else due)


def _await_proof(
    runner: Runner, attempt: Attempt, fleet: Fleet, timeout_ms: float, now_ms: int
) -> Decision:
    """Decide whether a runner with unproven changes tries them or waits."""
    target = fleet.target
    trial = runner.trial
    if trial is not None and trial.target == _mark(target):
        return _advance(trial, attempt, target, timeout_ms, now_ms)
    if trial is not None and not trial.failure:
        # This release may be the remedy for the one that the runner is still trying.
        return _start(trial.previous, target, now_ms)
    if fleet.has_trial or fleet.failed is not None:
        return Decision(runner.release)
    if runner.is_ready and attempt.can_start:
        return _start(runner.release, target, now_ms)
    return Decision(runner.release if fleet.has_candidate else target)


def condition(decision: Decision, fleet: Fleet, pool: str) -> DesiredCondition | None:
    """Build a pool's UpToDate condition, or return None if its runner is up to date."""
    changes = fleet.target.image
    earlier = decision.trial.previous if decision.trial else decision.release
    is_image_proven = proof.marks(_values_of(fleet.target), ["image"]) <= fleet.proven
    if earlier.image == fleet.target.image or is_image_proven:
        changes = "the chart's new settings"
    if decision.trial is not None and decision.trial.failure:
        reason = Reason.UPGRADE_FAILED
        message = (
            f"the runner did not become ready with {changes}, so it has returned to what it had and "
            "no other runner is upgraded; to try again, run `kubectl annotate deployment "
            f"{render.object_name(pool)} {TRIAL}-`; the cause was: {decision.trial.failure}"
        )
    elif decision.trial is not None:
        reason = Reason.UPGRADING
        message = f"the runner is the first to restart with {changes}"
    elif decision.release == fleet.target:
        return None
    elif fleet.failed is not None:
        reason = Reason.UPGRADE_STOPPED
        message = f"the runner does not get {changes}, because another runner has failed with it"
    else:
        reason = Reason.AWAITING_TURN
        message = f"the runner gets {changes} once another runner is ready with it"
    return DesiredCondition(Condition.UP_TO_DATE, Status.FALSE, reason, message)


def _start(previous: RunnerRelease, target: RunnerRelease, now_ms: int) -> Decision:
    return Decision(target, Trial(_mark(target), previous, conditions.rfc3339(now_ms)))


def _advance(
    trial: Trial, attempt: Attempt, target: RunnerRelease, timeout_ms: float, now_ms: int
) -> Decision:
    """Continue, fail or withdraw a trial that has not succeeded."""
    if trial.failure:
        return Decision(trial.previous, trial)
    started_ms = conditions.parse_ms(trial.time) or 0
    if not attempt.can_start:
        # This is not the release's fault, so another runner gets the chance to try it.
        is_overdue = now_ms - started_ms >= timeout_ms
        return Decision(trial.previous) if is_overdue else Decision(target, trial)
    elapsed_ms = now_ms - max(started_ms, attempt.hindered_ms)
    if elapsed_ms >= timeout_ms or (attempt.crash and elapsed_ms >= CRASH_GRACE_MS):
        failure = attempt.crash or f"it was not ready after {timeout_ms / 1_000:g} seconds"
        return Decision(trial.previous, replace(trial, failure=failure[: conditions.MAX_MESSAGE]))
    return Decision(target, trial)


def _values_of(release: RunnerRelease) -> Values:
    """Return the fields of a release by path, such as "runner.resources"."""
    values = msgspec.structs.asdict(release)
    for section in _SECTIONS:
        fields = msgspec.structs.asdict(values.pop(section))
        values |= {f"{section}.{name}": value for name, value in fields.items()}
    return values


def _with_values(release: RunnerRelease, values: Values) -> RunnerRelease:
    for path, value in values.items():
        section, _, name = path.rpartition(".")
        if section:
            release = replace(
                release, **{section: replace(getattr(release, section), **{name: value})}
            )
        else:
            release = replace(release, **{name: value})
    return release


def _differences(release: RunnerRelease, target: RunnerRelease) -> Values:
    """Return the values of `release` that the target replaces."""
    latest = _values_of(target)
    return {path: value for path, value in _values_of(release).items() if value != latest[path]}


def _working_release(runner: Runner) -> RunnerRelease:
    """Return the release that a runner had before its trial, or its current one."""
    return runner.trial.previous if runner.trial else runner.release


def _trusted_value(path: str, earlier: Mapping[str, Values], namespace: str, unset: Any) -> Any:
    """Return the previous value of a default for a new runner in `namespace`.

    `earlier` has each namespace's values that the target replaces. A namespace's users can edit
    these records, so a value counts elsewhere only if several namespaces have it.
    """
    if path in earlier.get(namespace, {}):
        return earlier[namespace][path]
    candidates = [values[path] for values in earlier.values() if path in values]
    counts = Counter(_encode(value) for value in candidates)
    shared = [value for value in candidates if counts[_encode(value)] > 1]
    return max(shared, key=lambda value: counts[_encode(value)], default=unset)


def _mark(release: RunnerRelease) -> str:
    return parts.fingerprint(_encode(release))


def _encode(record: Any) -> str:
    return msgspec.json.encode(record, order="sorted").decode()


def _decode[Record](text: str, type: type[Record]) -> Record | None:
    try:
        return msgspec.json.decode(text, type=type)
    except msgspec.DecodeError:
        return None
