"""The properties of a history. Each check yields a sentence for every violation."""

import itertools
import math
import re
from collections import Counter, defaultdict
from typing import NamedTuple

from anvilmq_proto.v1 import types_pb2 as types
from tests.e2e.campaign import allowed
from tests.e2e.campaign.manifests import PERMANENT_EXIT_CODE, Template
from tests.e2e.campaign.record import condition

_BLOCKED = ("NoWorker", "NoHandler", "RunBlocked")
_WAITING_JOBS = ("NoWorker", "JobBlocked", "Backlog")
_HISTORY_LIMITS = {"succeeded": 3, "failed": 1}


class Snapshot(NamedTuple):
    """The state at the end of a history.

    Attributes:
        runs: The broker's flows and scheduled jobs, by ID.
        templates: The name of each flow's template.
        clean: Each definition as a clean apply leaves it, by name.
    """

    runs: dict
    templates: dict
    kubernetes_jobs: list
    claims: list
    clean: dict


def safety(record, definitions, snapshot):
    """Check the properties that no later event can restore."""
    yield from _overlaps(record, definitions)
    yield from _exceeded_limits(record, definitions)
    yield from _repetitions(record)
    yield from _overtakings(record, definitions, snapshot)
    yield from _false_notices(record, snapshot)


def convergence(record, definitions, snapshot):
    """Check the properties that must hold eventually."""
    yield from _unfinished_runs(record, snapshot)
    yield from _different_conditions(record, definitions, snapshot)
    yield from _missing_notices(record, snapshot)
    yield from _leftovers(record, snapshot)


def _overlaps(record, definitions):
    for earlier, later in itertools.combinations(record.pods, 2):
        if later.started_at < earlier.ended_at:
            relation = _relation(record, definitions, earlier, later)
            if relation and not allowed.overlap(record, earlier, later):
                yield f"overlap: {later} started beside {earlier}, {relation}"


def _relation(record, definitions, earlier, later):
    """Say why one pod follows another, if it does."""
    if earlier.job_id == later.job_id:
        return "which belongs to the same job"
    if earlier.run != later.run:
        scheduler = (
            definitions.get(later.scheduler) if earlier.scheduler == later.scheduler else None
        )
        is_automatic = not any(record.has_action("retry", pod.run) for pod in (earlier, later))
        if (
            scheduler
            and scheduler.forbids_overlap
            and is_automatic
            and not record.has_action("delete", scheduler.name)
        ):
            return "which belongs to another run of its scheduler"
        return None
    first, second = earlier.position.split("/"), later.position.split("/")
    for index in range(1, min(len(first), len(second)), 2):
        if first[index] != second[index]:
            template = definitions[first[index - 1]]
            earlier_step, later_step = (
                template.step(parts[index].partition(".")[0]) for parts in (first, second)
            )
            return "which it depends on" if template.follows(later_step, earlier_step) else None
    return "which ran the same step before a retry"


def _exceeded_limits(record, definitions):
    for pod in record.pods:
        for slot, holder in _slots(definitions, pod):
            holders = {holder}
            for other in record.pods:
                if other.started_at < pod.started_at and _holds_slot_at(
                    record, other, pod.started_at
                ):
                    holders.update(one for name, one in _slots(definitions, other) if name == slot)
            runs = {run for run, _ in holders}
            since = min(other.started_at for other in record.pods if other.run in runs)
            limit = _highest_limit(record, definitions, slot, since, pod.started_at)
            if len(holders) > limit:
                yield f"limit: {pod} started as one of {sorted(holders)}, but {slot} allows {limit}"


def _slots(definitions, pod):
    """Yield each slot that a pod runs in, and the run or nested run that holds it."""
    parts = pod.position.split("/")
    for index in range(0, len(parts), 2):
        definition = definitions[parts[index]]
        if isinstance(definition, Template) and definition.slot:
            yield definition.slot, (pod.run, "/".join(parts[: index + 1]))


def _holds_slot_at(record, pod, at):
    """Return whether a pod is running, or its own graph is between two of its steps."""
    if at < pod.ended_at:
        return True
    if record.has_action("retry", pod.run):
        return False
    graph = pod.position.rpartition("/")[0]
    return any(
        one.run == pod.run and one.position.startswith(graph) and one.started_at > at
        for one in record.pods
    )


def _highest_limit(record, definitions, slot, since, until):
    """Return the highest limit under which runs whose pods started in this period can have taken
    their slots.
    """
    # A run can hold a slot for a long time before its first pod, so every limit up to the end of
    # the period counts, unless it had been replaced while the slots were all free.
    quiet_at = max((at for at in _idle_times(record) if at < since), default=0)
    limits = []
    for template in definitions.values():
        if isinstance(template, Template) and template.slot == slot:
            own = []
            for at, version in record.versions[template.name]:
                if version and at <= until:
                    if at < quiet_at and allowed.is_ready(version):
                        own.clear()
                    own.append(version["spec"]["concurrency"]["limit"])
            limits += own
    return max(limits)


def _idle_times(record):
    return [action.at for action in record.actions if action.kind == "idle"]


def _repetitions(record):
    by_job = defaultdict(list)
    for pod in record.pods:
        by_job[pod.job_id].append(pod)
    for pods in by_job.values():
        for earlier, later in itertools.pairwise(pods):
            exit_code = earlier.container.exit_code
            if exit_code is None or later.started_at < earlier.ended_at:
                continue
            is_final = (
                exit_code in (0, PERMANENT_EXIT_CODE) or earlier.attempt >= earlier.max_attempts
            )
            if (is_final or later.attempt == earlier.attempt) and not allowed.repetition(
                record, earlier, later
            ):
                outcome = f"failed with {exit_code}" if exit_code else "succeeded"
                yield f"repetition: {earlier} {outcome}, and ran again as {later.name}"


def _overtakings(record, definitions, snapshot):
    created = [action.subject for action in record.actions if action.kind == "create"]
    by_slot = defaultdict(list)
    for run in filter(None, map(record.live["flowruns"].get, created)):
        slot = definitions[run["spec"]["templateRef"]["name"]].slot
        if slot and run.get("status", {}).get("flowId") in snapshot.runs:
            by_slot[slot].append(run)
    first_starts = {pod.run: pod.started_at for pod in reversed(record.pods)}
    for slot, runs in by_slot.items():
        runs.sort(key=lambda run: run["metadata"]["creationTimestamp"])
        is_exclusive = _highest_limit(record, definitions, slot, 0, math.inf) == 1
        for earlier, later in itertools.combinations(runs, 2):
            first, second = earlier["status"]["flowId"], later["status"]["flowId"]
            is_overtaken = snapshot.runs[second].created_at_ms < snapshot.runs[first].created_at_ms
            if is_exclusive and not record.has_action("retry", first):
                is_overtaken |= first_starts.get(second, math.inf) < first_starts.get(first, 0)
            if is_overtaken and not allowed.overtaking(record, definitions, earlier, later):
                yield f"order: {later['metadata']['name']} went before {earlier['metadata']['name']} in slot {slot}"


def _unfinished_runs(record, snapshot):
    for run_id, root in snapshot.runs.items():
        if not root.finished_at_ms:
            yield f"unfinished: run {run_id} of {snapshot.templates.get(run_id, root.scheduler)}"
    for name, run in record.live["flowruns"].items():
        outcome = condition(run, "Succeeded")
        root = snapshot.runs.get(run.get("status", {}).get("flowId"))
        if outcome.get("status") not in ("True", "False"):
            if not allowed.waiting_run(record, run):
                yield f"unfinished: {name} is {outcome.get('reason')}: {outcome.get('message')}"
        elif root and (outcome["status"] == "True") != (root.state == types.JOB_STATE_COMPLETED):
            yield f"outcome: {name} is {outcome['reason']}, but its flow is {types.JobState.Name(root.state)}"


def _different_conditions(record, definitions, snapshot):
    for name, clean in snapshot.clean.items():
        live = record.live[f"{clean['kind'].lower()}s"].get(name, {})
        if _readiness(live) != _readiness(clean) and not allowed.other_conditions(
            record, definitions[name]
        ):
            message = condition(live, "Ready").get("message")
            yield f"convergence: {name} is {_readiness(live)}, but a clean apply gives {_readiness(clean)}: {message}"


def _readiness(definition):
    return condition(definition, "Ready").get("reason"), condition(definition, "Stalled").get(
        "status"
    )


def _failed_resources(record, snapshot):
    """Return the names of the resources under which the broker's failed runs are reported."""
    owners = {}
    for name, versions in record.versions.items():
        for _, version in versions:
            if version and version["kind"] == "FlowRun":
                owners[version.get("status", {}).get("flowId")] = name
    names = set()
    for run_id, root in snapshot.runs.items():
        # A FlowRun can be deleted before its status shows the ID of its flow.
        if deletion := re.match(r"FlowRun (\S+) was deleted", root.finish_message):
            owners[run_id] = deletion[1]
        if root.state == types.JOB_STATE_FAILED:
            names.add(root.scheduler or owners.get(run_id) or snapshot.templates[run_id])
    return names


def _missing_notices(record, snapshot):
    problems = [change for change in record.notices if change["isProblem"]]
    reported = {(change["name"], change["reason"]) for change in problems}
    failures = {change["name"] for change in problems if _is_about_failed_run(change)}
    for name in sorted(_failed_resources(record, snapshot) - failures):
        if not allowed.silence(record, name):
            yield f"notice: a run of {name} failed, but no notice says so"
    for resources in record.live.values():
        for name, resource in resources.items():
            state = condition(resource, "Succeeded") or condition(resource, "Ready")
            is_stuck = state.get("status") == "False" or state.get("reason") == "TemplateNotReady"
            if (
                is_stuck
                and state["reason"] != "Cancelled"
                and (name, state["reason"]) not in reported
            ):
                yield f"notice: {name} is {state['reason']}, but no notice says so"


def _is_about_failed_run(change):
    # The reason of a template's failed run is the broker's finish reason, which is in lower case.
    return change["reason"] in ("Failed", "RunFailed") or change["reason"].islower()


def _false_notices(record, snapshot):
    failed = _failed_resources(record, snapshot)
    has_retries = any(action.kind == "retry" for action in record.actions)
    for change in record.notices:
        name, reason = change["name"], change["reason"]
        if not change["isProblem"]:
            continue
        if reason == "AttemptsFailing":
            pods = [pod for pod in record.pods if pod.queue == name]
            is_true = any(pod.container.exit_code or pod.container.deleted_at for pod in pods)
        elif change["kind"] == "Queue":
            # The failed runs of a deleted template have no resource that could report them.
            is_true = reason in _WAITING_JOBS or (reason == "FailedJobs" and bool(failed))
        elif change["kind"] == "Broker":
            is_true = record.has_had_reason(name, reason)
        elif _is_about_failed_run(change):
            is_true = name in failed or has_retries
        elif reason in _BLOCKED:
            is_true = True  # In every history, runs wait for a runner or for a terminating pod.
        else:
            # The cluster accepts every real pod.
            is_true = reason != "PodRefused" and record.has_had_reason(name, reason)
        if not is_true:
            yield f"notice: {name} was reported as {reason}, but was healthy"


def _leftovers(record, snapshot):
    kept = Counter()
    for job in snapshot.kubernetes_jobs:
        labels = job["metadata"]["labels"]
        if "anvilmq.io/outcome" in labels:
            kept[labels["anvilmq.io/handler"], labels["anvilmq.io/outcome"]] += 1
        else:
            yield f"leftover: Job {job['metadata']['name']}"
    for (handler, outcome), count in kept.items():
        if count > _HISTORY_LIMITS[outcome] and not allowed.longer_history(record):
            yield f"leftover: {count} Jobs of {handler} that {outcome}"
    for claim in snapshot.claims:
        if claim["metadata"]["name"].startswith("anvilmq-workspace"):
            yield f"leftover: claim {claim['metadata']['name']}"
    for pod in record.pods:
        if pod.ended_at == math.inf:
            yield f"leftover: {pod} is running"
    for name, run in record.live["flowruns"].items():
        is_finished = condition(run, "Succeeded").get("status") in ("True", "False")
        if run["metadata"].get("finalizers") and (
            is_finished or "deletionTimestamp" in run["metadata"]
        ):
            yield f"leftover: the finalizer of {name}"
