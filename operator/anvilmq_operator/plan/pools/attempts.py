"""Interprets an attempt's Kubernetes Job and pods, and decides if the broker still needs them."""

from collections.abc import Sequence

import msgspec

from anvilmq.outcomes import HandlerFailed
from anvilmq_handlers.output import with_detail
from anvilmq_operator import conditions
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.pods import Live
from anvilmq_pods.attempt import DISRUPTION, FAILURE, RUNNER_FAILURE, SUCCESS, AttemptId
from anvilmq_pods.pod_status import (
    Failure,
    container_state,
    failure,
    init_containers,
    is_finished,
    main_containers,
)
from anvilmq_proto.v1 import types_pb2


class _SavedFailure(msgspec.Struct, frozen=True):
    reason: str
    permanent: bool


def is_current(attempt: AttemptId, job: types_pb2.Job) -> bool:
    """Return whether the attempt is running, or will be adopted when the job is next delivered."""
    if (
        job.finished_at_ms
        or job.cancel_requested
        or job.starts_before_retry != attempt.starts_before_retry
    ):
        return False
    # A release or a stall gives the attempt back, so its number is counted again by the next claim.
    return attempt.number == (
        job.attempt if job.state == types_pb2.JOB_STATE_ACTIVE else job.attempt + 1
    )


def finished_condition(job: Live) -> Live | None:
    """Return the Complete or Failed condition once all of the Job's pods have terminated."""
    status = job.get("status") or {}
    # Before version 1.31, Kubernetes added these conditions while pods were still terminating.
    if status.get("terminating"):
        return None
    finished = (
        item for item in status.get("conditions", ()) if item["type"] in ("Complete", "Failed")
    )
    return next((item for item in finished if item["status"] == "True"), None)


def is_complete(job: Live) -> bool:
    """Return whether Kubernetes has marked the Job as having succeeded."""
    return (finished_condition(job) or {}).get("type") == "Complete"


def is_under_way(job: Live, job_pods: Sequence[Live]) -> bool:
    """Return whether the Job and its pods are starting or running, so nothing can be decided."""
    is_ending = (
        pods.is_deleting(job) or finished_condition(job) is not None or exceeded_deadline(job)
    )
    # A runner adds one of these annotations when it stops the Job's pods.
    is_halted = any(_annotation(job, name) for name in (RUNNER_FAILURE, DISRUPTION, SUCCESS))
    if is_ending or is_halted:
        return False
    return not any(pods.is_deleting(pod) or is_finished(pod) for pod in job_pods)


def exceeded_deadline(job: Live) -> bool:
    """Return whether Kubernetes is stopping the Job, or has stopped it, because of its deadline."""
    return any(
        item.get("reason") == "DeadlineExceeded"
        for item in (job.get("status") or {}).get("conditions", ())
    )


def may_be_running(pod: Live, lost_timeout_s: int, now_ms: int) -> bool:
    """Return whether to wait for a pod. One that outlives its deletion deadline by the timeout has
    lost its node.
    """
    deadline_ms = conditions.parse_ms(pod["metadata"].get("deletionTimestamp"))
    is_lost = bool(
        lost_timeout_s
        and deadline_ms is not None
        and now_ms >= deadline_ms + lost_timeout_s * 1_000
    )
    return not (is_finished(pod) or is_lost)


def running_problem(pod: Live, first: str = "") -> tuple[str, str] | None:
    """Return a reason and a message if a running pod may never succeed, or else None.

    `first` is the name of the first container in the pod's template, which does the job's work.
    """
    name = pod["metadata"]["name"]
    states = {container: container_state(pod, container) for container in main_containers(pod)}
    running = [container for container, state in states.items() if "running" in state]
    for container, state in states.items():
        exited_with_error = bool(state.get("terminated", {}).get("exitCode"))
        if running and exited_with_error:
            ended = pods.describe_exit(state["terminated"])
            return (
                "ContainerFailed",
                f"container {container} of pod {name} {ended}, but {running[0]} is still running",
            )
    if cause := pods.unreachable_cause(pod):
        return "NodeNotReady", cause
    # The loop above found no failed container, so a first container that has terminated has
    # succeeded.
    if running and "terminated" in states.get(first, {}):
        return "SidecarRunning", (
            f"container {first} of pod {name} has succeeded, but {running[0]} is still running; "
            "if it is a sidecar, move it to initContainers with restartPolicy: Always; "
            'for Linkerd\'s proxy, annotate the pod with config.beta.linkerd.io/proxy-enable-native-sidecar: "true"'
        )
    return None


def has_started(pod: Live) -> bool:
    """Return whether the pod has no container left to start.

    The kubelet keeps a pod's previous phase until it has shut the pod down. A pod that exits
    quickly is therefore still Pending for a while, and only its containers show that it has run.
    """
    if pods.phase(pod) != "Pending":
        return True
    init_states = [container_state(pod, name) for name in init_containers(pod, sidecars=False)]
    if any(state.get("terminated", {}).get("exitCode") for state in init_states):
        return True  # An init container has failed, so no other container will start.
    main_states = [container_state(pod, name) for name in main_containers(pod)]
    return all("running" in state or "terminated" in state for state in main_states)


def is_starting(pod: Live) -> bool:
    """Return whether the pod is waiting for Kubernetes to start a container.

    A running init container does not count as waiting, because it is doing the user's own work.
    """
    init_names = init_containers(pod, sidecars=False)
    return not has_started(pod) and not any(
        "running" in container_state(pod, name) for name in init_names
    )


def start_problem(pod: Live) -> str:
    """Return the reason that the pod's status gives for not starting, or an empty string."""
    if problem := _waiting_container_problem(pod):
        return problem
    if problem := _crashed_sidecar_problem(pod):
        return problem
    is_scheduled = bool(pod["spec"].get("nodeName"))
    return "" if is_scheduled else pods.waiting_reason(pod)


def _waiting_container_problem(pod: Live) -> str:
    """Describe the first container that waits for an abnormal reason, or return "" if none does."""
    init_names = [container["name"] for container in pod["spec"].get("initContainers", ())]
    for name in (*init_names, *main_containers(pod)):
        waiting = container_state(pod, name).get("waiting") or {}
        if "reason" not in waiting or waiting["reason"] in ("ContainerCreating", "PodInitializing"):
            continue
        details = (f"container {name}", waiting["reason"], waiting.get("message"))
        return ": ".join(detail for detail in details if detail)
    return ""


def _crashed_sidecar_problem(pod: Live) -> str:
    """Describe the first native sidecar that has exited and not started again, or return "".

    Kubernetes restarts such a sidecar instead of failing the pod, and does not always show it as
    waiting between crashes.
    """
    for status in (pod.get("status") or {}).get("initContainerStatuses", ()):
        state = status.get("state") or {}
        last_state = status.get("lastState") or {}
        termination = state.get("terminated") or last_state.get("terminated")
        if not termination or status.get("started"):
            continue
        if status["name"] in init_containers(pod, sidecars=True):
            return f"sidecar {status['name']} {pods.describe_exit(termination)}"
    return ""


def has_succeeded(job: Live, pod: Live, now_ms: int) -> bool:
    """Return whether the Job is certain to complete. Kubernetes says so about a second later."""
    marks = (
        item
        for item in (pod.get("status") or {}).get("conditions", ())
        if item["type"] == "DisruptionTarget"
    )
    started_ms = conditions.parse_ms(
        (job.get("status") or {}).get("startTime", job["metadata"]["creationTimestamp"])
    )
    limit_s = job["spec"].get("activeDeadlineSeconds")
    is_late = limit_s and now_ms >= (started_ms or 0) + limit_s * 1_000
    # A pod that is being stopped can also exit with 0.
    return pods.phase(pod) == "Succeeded" and not (pods.is_deleting(pod) or any(marks) or is_late)


def has_storage_limit(pod: Live) -> bool:
    """Return whether the kubelet can evict the pod for its own use of local storage."""
    spec = pod["spec"]
    for container in (*spec["containers"], *spec.get("initContainers", ())):
        if "ephemeral-storage" in container.get("resources", {}).get("limits", {}):
            return True
    return any("sizeLimit" in volume.get("emptyDir", {}) for volume in spec.get("volumes", ()))


def succeeded_before_deletion(pod: Live) -> bool:
    """Return whether a pod was deleted between its success and its final phase, for example while a
    sidecar was stopping. Kubernetes marks its Job as failed.

    The times of the exit and the deletion come from two clocks, so they alone are no proof. The
    phase confirms them, because the kubelet reports an interrupted container's exit only together
    with the final phase.
    """
    if not pods.is_deleting(pod) or is_finished(pod) or _pod_disruption(pod):
        return False
    exits = (container_state(pod, name)["terminated"] for name in main_containers(pod))
    return all(ended["exitCode"] == 0 for ended in exits)


def recorded_success(job: Live) -> str:
    """Return the name of the pod whose success a runner saved on the Job, or an empty string."""
    return _annotation(job, SUCCESS)


def failure_record(pod: Live) -> str:
    """Return the value of the FAILURE annotation for a pod that failed by itself, or ""."""
    has_failed = pods.phase(pod) == "Failed" and not disruption({}, [pod])
    return msgspec.json.encode(failure([pod])).decode() if has_failed else ""


def recorded_failure(job: Live) -> Failure | None:
    """Return the pod failure that a runner saved in the Job's annotation, if it is readable."""
    try:
        return msgspec.json.decode(_annotation(job, FAILURE), type=Failure)
    except msgspec.DecodeError:
        return None


def runner_failure_record(error: HandlerFailed) -> dict[str, str]:
    """Return the Job annotation that saves why a runner failed the attempt."""
    return {
        RUNNER_FAILURE: msgspec.json.encode(_SavedFailure(error.reason, error.permanent)).decode()
    }


def recorded_runner_failure(job: Live) -> HandlerFailed | None:
    """Return the error with which a runner has already failed the Job's attempt, or None if none is
    saved on it.
    """
    try:
        saved = msgspec.json.decode(_annotation(job, RUNNER_FAILURE), type=_SavedFailure)
    except msgspec.DecodeError:
        return None
    return HandlerFailed(saved.reason, permanent=saved.permanent)


def should_report_failure(job: Live, job_pods: Sequence[Live]) -> bool:
    """Return whether the pod failure that is saved on an unfinished Job should be reported now.

    Normally, it is reported once Kubernetes has marked the Job as finished. But if a pod fails just
    as its Job is suspended, Kubernetes overlooks the failure and starts another pod. So it is also
    reported as soon as the failed pod is being deleted, or is no longer the Job's only pod.
    """
    if recorded_failure(job) is None:
        return False
    if len(job_pods) != 1:
        return True  # The failed pod is gone, or another has been started.
    pod = job_pods[0]
    is_replacement = not is_finished(pod)
    return is_replacement or pods.is_deleting(pod)


def _annotation(job: Live, name: str) -> str:
    return str(job.get("metadata", {}).get("annotations", {}).get(name, ""))


def disruption(job: Live, job_pods: Sequence[Live]) -> str:
    """Describe how the Job's newest pod was rejected, evicted or deleted before it finished.

    Return "" if it was not. `job_pods` are ordered from oldest to newest. Pass an empty `job` to
    judge a pod by its own status alone.
    """
    if recorded_failure(job):
        return ""  # The pod had already failed by itself.
    if recorded := _annotation(job, DISRUPTION):
        return recorded
    if job_pods and (described := _pod_disruption(job_pods[-1])):
        return described
    # A Job that has failed normally keeps a failed pod. Otherwise, something has deleted its pod.
    is_job_failed = (finished_condition(job) or {}).get("type") == "Failed"
    is_unexplained = all(
        pods.is_deleting(pod) and pods.phase(pod) == "Succeeded" for pod in job_pods
    )
    return "the pod was deleted" if is_job_failed and is_unexplained else ""


def _pod_disruption(pod: Live) -> str:
    """Describe how a pod was rejected, evicted or deleted before it finished, or return ""."""
    metadata = pod["metadata"]
    if rejection := _rejection(pod):
        return f"pod {metadata['name']} was rejected by its node ({rejection})"
    eviction = _disruption_target(pod)
    # Kubernetes can add the DisruptionTarget condition and then decide not to evict the pod.
    was_evicted = eviction is not None and is_finished(pod)
    if not pods.is_deleting(pod) and not was_evicted:
        return ""
    if _finished_before_disruption(pod, eviction):
        # The pod's work was not interrupted. Draining a node also deletes finished pods.
        return ""
    if eviction:
        return f"pod {metadata['name']} was evicted ({eviction.get('reason', 'no reason given')})"
    return f"pod {metadata['name']} was deleted"


def _rejection(pod: Live) -> str:
    """Return why the kubelet refused to admit a pod, or "" if it did not.

    A rejected pod has failed with a reason, but has no conditions and no container statuses.
    """
    status = pod.get("status") or {}
    was_admitted = bool(status.get("conditions") or status.get("containerStatuses"))
    if pods.phase(pod) != "Failed" or was_admitted:
        return ""
    return with_detail(status.get("reason", ""), status.get("message", ""))


def _disruption_target(pod: Live) -> Live | None:
    """Return the pod's DisruptionTarget condition if it is true, which announces an eviction."""
    pod_conditions: Sequence[Live] = (pod.get("status") or {}).get("conditions", ())
    for condition in pod_conditions:
        if condition["type"] == "DisruptionTarget" and condition["status"] == "True":
            return condition
    return None


def _finished_before_disruption(pod: Live, disruption_target: Live | None) -> bool:
    """Return whether all of a pod's main containers exited before its eviction or deletion began.

    An eviction by the control plane begins when the pod gets its DisruptionTarget condition. The
    kubelet adds that condition only after it has stopped the containers, so the time of its own
    evictions is unknown.
    """
    began_ms = None
    if disruption_target:
        if disruption_target.get("reason") == "TerminationByKubelet":
            return False
        began_ms = conditions.parse_ms(disruption_target.get("lastTransitionTime"))
    if began_ms is None:
        began_ms = pods.deletion_start_ms(pod)
    # A container that has not exited has None here.
    exit_times = [
        container_state(pod, name).get("terminated", {}).get("finishedAt")
        for name in main_containers(pod)
    ]
    if not began_ms or not all(exit_times):
        return False
    return all((conditions.parse_ms(exit_time) or 0) < began_ms for exit_time in exit_times)
