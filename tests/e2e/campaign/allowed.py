"""The documented exceptions to the properties in `checks`.

Each function names the pages that allow its cases. An overlap or a repetition also needs one of the
five causes in guarantees.md.
"""

import math

from tests.e2e.campaign.record import condition
from tests.support.effects import Cause

_REJECTIONS = ("InvalidSpec", "TemplateNotReady")
_REACTION_S = 5.0
"""The time that a process on a busy machine may need to act on what it has seen."""


def overlap(record, earlier, later):
    """Return the cause for which two pods may run at once, or None."""
    # pods.md, "Pod failures": Kubernetes itself starts a second pod if a Job is resumed before the
    # runner stops it.
    if earlier.kubernetes_job == later.kubernetes_job and not record.has_action(
        "delete", earlier.kubernetes_job
    ):
        return Cause.KUBERNETES
    if _repeats_a_success(record, earlier):
        return Cause.KUBERNETES
    # schedule-jobs.md: a run that a user triggers starts whatever the concurrency policy is.
    subjects = (earlier.run, later.run, later.scheduler)
    if earlier.run != later.run and any(
        record.has_action("trigger", subject) for subject in subjects
    ):
        return Cause.PERSON
    # runner/DESIGN.md: a runner that freezes for longer than its lease can create a Job that was
    # already on its way.
    is_simultaneous = later.started_at - earlier.started_at < _REACTION_S
    if is_simultaneous and record.was_down(
        "runner", earlier.started_at - _REACTION_S, earlier.started_at
    ):
        return Cause.ATTEMPT
    return None


def _repeats_a_success(record, pod):
    return any(
        first.started_at < pod.started_at
        and first.container.exit_code == 0
        and _was_resumed_too_soon(record, first, pod)
        for first in record.pods
    )


def _was_resumed_too_soon(record, first, second):
    # pods.md, "Pod failures": Kubernetes can overlook a pod's outcome just as it suspends a Job. It
    # starts a second pod if the Job is resumed before the runner reacts.
    job = first.kubernetes_job
    if job != second.kubernetes_job:
        return False
    reacts_by = first.ended_at + _REACTION_S
    # A runner acts on a Job only while it holds the lease, which needs the broker too.
    parts = ("runner", "broker")
    if any(
        record.was_down(part, first.ended_at - _REACTION_S, second.started_at) for part in parts
    ):
        reacts_by = max(reacts_by, second.started_at)
    return record.has_action("resume", job, end=reacts_by)


def repetition(record, earlier, later):
    """Return the cause for which a pod that has exited may run again, or None."""
    if _repeats_a_success(record, later) or _was_resumed_too_soon(record, earlier, later):
        return Cause.KUBERNETES
    # Rules 9.9 and 9.15: a user asked for it.
    if record.has_action("retry", earlier.run, end=later.started_at):
        return Cause.PERSON
    # pods.md, "Pod failures": deleting a Job, or the template that owns it, deletes the record of
    # its outcome.
    owner = earlier.position.split("/")[-2:][0]
    if record.has_action("delete", earlier.kubernetes_job) or record.has_action(
        "delete", owner, earlier.started_at
    ):
        return Cause.ATTEMPT
    # retries.md: the broker ends an attempt at its timeout, even if its pod has finished and no
    # runner has said so yet.
    if earlier.time_limit == "attemptTimeoutSeconds" and later.attempt > earlier.attempt:
        return Cause.ATTEMPT
    # pods.md, "Pod failures": a pod that is deleted in the second in which it exits counts as
    # disrupted.
    if earlier.deleted_at - earlier.ended_at < 1.1:
        return Cause.KUBERNETES
    # pods.md, "Pod failures": a failure counts only if a runner saw it before the pod was deleted.
    was_deleted = earlier.deleted_at < later.started_at
    if was_deleted and record.was_down(
        "runner", earlier.ended_at - _REACTION_S, earlier.deleted_at + _REACTION_S
    ):
        return Cause.KUBERNETES
    return None


def overtaking(record, definitions, earlier, later):
    """Return whether a FlowRun may start before one that was created earlier."""
    # operator.md, "Reconciliation": within one second, the order depends on whether the operator
    # was keeping up.
    first, second = earlier["metadata"], later["metadata"]
    if first["creationTimestamp"] == second["creationTimestamp"] and first["name"] > second["name"]:
        return True
    # operator.md, "Reconciliation": a FlowRun whose template is missing or rejected is passed over.
    template = earlier["spec"]["templateRef"]["name"]
    if template == later["spec"]["templateRef"]["name"]:
        return False
    created_at = record.versions[first["name"]][0][0]
    submitted_at = next(
        at
        for at, run in record.versions[second["name"]]
        if run and "flowId" in run.get("status", {})
    )
    names = [template]
    if nested := definitions[template].nested:
        names.append(nested.name)
    return any(
        _was_unusable(record, name, created_at - _REACTION_S, submitted_at + _REACTION_S)
        for name in names
    )


def _was_unusable(record, template, start, end):
    """Return whether a template was missing or rejected at some time in a period."""
    versions = record.versions[template]
    at_start = [version for at, version in versions if at < start][-1:] or [None]
    during = [version for at, version in versions if start <= at <= end]
    return any(
        one is None or condition(one, "Ready").get("reason") in _REJECTIONS
        for one in at_start + during
    )


def waiting_run(record, run):
    # conditions.md, TemplateNotReady: a FlowRun waits for its template without a time limit.
    template = record.live["flowtemplates"].get(run["spec"]["templateRef"]["name"])
    is_waiting = condition(run, "Succeeded").get("reason") == "TemplateNotReady"
    return is_waiting and not (template and is_ready(template))


def endless_retry(definitions, applied, pod):
    """Return whether a retry of a pod's run could wait forever. The campaign does not make such a
    retry.
    """
    # pods.md, "Pod failures": a retried job waits until its resource exists again.
    outermost = definitions[pod.position.partition("/")[0]]
    needed = [outermost, getattr(outermost, "nested", None)]
    return any(definition.name not in applied for definition in filter(None, needed))


def longer_history(record):
    # pods.md: after a crash of the runner, podHistory can keep an extra Job until the next run with
    # that outcome.
    return record.was_down("runner", 0, math.inf)


def other_conditions(record, definition):
    """Return whether a definition may differ from a clean apply."""
    used = getattr(definition, "template", None) or getattr(definition, "nested", None)
    if used is None:
        return False
    if live := record.live["flowtemplates"].get(used.name):
        # operator.md, "Reconciliation": if the broker rejects a template, the version that it has
        # stored keeps running.
        return not is_ready(live) and record.has_had_reason(used.name, "Applied")
    # operator.md, "Deletion": the broker keeps a deleted template for as long as a scheduler uses
    # it.
    schedulers = record.live["jobschedulers"].values()
    return any(
        one["spec"].get("flow", {}).get("templateRef", {}).get("name") == used.name
        for one in schedulers
    )


def silence(record, name):
    """Return whether a failure of a definition's run may be missing from the notices."""
    # monitoring.md: a notice is about a resource, and a deleted one no longer has any runs.
    return record.has_action("delete", name)


def is_ready(definition):
    return condition(definition, "Ready").get("status") == "True"
