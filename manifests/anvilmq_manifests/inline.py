"""Pod and HTTP handlers that are written inside a JobScheduler or a FlowTemplate.

Such a job has no queue or name of its own. Both are derived from the resource's name, and the
operator runs the handler.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from msgspec.structs import replace

from anvilmq_manifests import pod_defaults, specs

POD_OPTIONS: Final = (
    "permanentExitCodes", "startTimeoutSeconds", "activeDeadlineSeconds", "maxDisruptions", "lostPodTimeoutSeconds",
    "memoryGrowth", "podHistory", "resultFrom",
)  # fmt: skip
POD_DEFAULTS: Final[Mapping[str, Any]] = {
    "startTimeoutSeconds": 3_600,
    "podHistory": {"succeeded": 3, "failed": 1},
}
WORKSPACE_VOLUME: Final = "anvilmq-workspace"
_BACKOFF: Final = specs.Backoff(delay_seconds=10, max_delay_seconds=600)
_HTTP_ATTEMPTS: Final = 6
"""With the default backoff, the retries outlast about four minutes of downtime."""


def scheduler_queue(name: str) -> str:
    """Return the queue of a scheduler's inline handler.

    Version 0.2 used the same queue name for a CronJob that it imported.
    """
    return f"cronjob-{name}"


def step_target(template: str, step: str) -> tuple[str, str]:
    """Return the queue and the job name of a step's own handler."""
    return f"flowtemplate-{template}", f"{template}/{step}"


def resolve(job: specs.JobTemplate, queue: str, name: str, field: str) -> specs.JobTemplate:
    """Fill in the queue, name and defaults of a job with an inline handler. Others are unchanged.

    `field` is the job's path in the manifest.

    Raises:
        ManifestError: The job does not have exactly one of a pod, a request, and a queue with a
            name. Or it sets `workspace`, but is not a step with a pod.
    """
    _check_job(job, field)
    if not job.has_handler:
        return job
    default_max_attempts = None if job.http is None else _HTTP_ATTEMPTS
    max_stalled = job.max_stalled
    if max_stalled is None and job.pod is not None:
        # A job stalls when its runner crashes. The pod keeps running and another runner adopts it,
        # so a stall loses no work and many can be allowed.
        max_stalled = 100
    return replace(
        job,
        queue=queue,
        name=name,
        backoff=job.backoff or _BACKOFF,
        max_attempts=job.max_attempts or default_max_attempts,
        max_stalled=max_stalled,
    )


def _check_job(job: specs.JobTemplate, field: str) -> None:
    """Raise ManifestError if the job at the path `field` has conflicting or missing fields."""
    has_queue_or_name = bool(job.queue or job.name)
    has_pod = job.pod is not None
    has_http = job.http is not None
    if sum([has_queue_or_name, has_pod, has_http]) > 1:
        raise specs.ManifestError(f"{field}: set only one of pod, http, and queue with name")
    is_in_scheduler = field == "jobTemplate"
    can_have_workspace = has_pod and not is_in_scheduler
    if job.workspace is not None and not can_have_workspace:
        raise specs.ManifestError(
            f"{field}.workspace: applies only to a step that has a pod; remove it"
        )
    if job.has_handler:
        return
    if not job.queue:
        raise specs.ManifestError(f"{field}.queue: is required unless the job has a pod or http")
    if not job.name:
        raise specs.ManifestError(f"{field}.name: is required unless the job has a pod or http")


def handlers(kind: str, name: str, spec: Mapping[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the handlers in a resource's spec, in the format of a WorkerPool."""
    if kind == "JobScheduler":
        jobs = {(scheduler_queue(name), name): spec.get("jobTemplate")}
    else:
        steps = [*(spec.get("steps") or ()), *(spec.get("finally") or ())]
        jobs = {step_target(name, step["name"]): step.get("job") for step in steps}
    for (queue, job_name), job in jobs.items():
        if job and job.keys() & {"pod", "http"}:
            options = {key: job[key] for key in ("pod", "http", *POD_OPTIONS) if key in job}
            if "pod" in job:
                options["pod"] = pod_defaults.merge(job["pod"], spec.get("podDefaults"))
                if "startTimeoutSeconds" not in job:
                    options["hasDefaultStartTimeout"] = True
                options |= (
                    {"allowedNames": spec["allowedNames"]} if spec.get("allowedNames") else {}
                )
                if job.get("workspace") is False:
                    options["pod"] = pod_defaults.without_mounts(options["pod"], WORKSPACE_VOLUME)
                elif "workspace" in spec:
                    options["workspace"] = spec["workspace"]
            yield {
                "name": job_name,
                "queues": [queue],
                **(POD_DEFAULTS if "pod" in job else {}),
                **options,
            }


def require_none(document: Mapping[str, Any]) -> None:
    """Raise ManifestError if a valid manifest or bare spec has an inline handler.

    A broker cannot run such a handler by itself.
    """
    spec = document.get("spec", document)
    remedy = "use kubectl apply, or run the manifest locally with `anvilmq try` or `anvilmq dev -f`"
    if any(any(handlers(kind, "", spec)) for kind in ("JobScheduler", "FlowTemplate")):
        raise specs.ManifestError(f"a broker cannot run a pod or http by itself; {remedy}")
    if "workspace" in spec:
        raise specs.ManifestError(f"workspace: a broker cannot provide it by itself; {remedy}")
