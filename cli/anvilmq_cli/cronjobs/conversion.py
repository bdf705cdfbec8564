"""Converts one CronJob to a JobScheduler that contains its pod, or to a JobScheduler, a Queue and a
pool's handler.
"""

import re
from typing import Any, Final

import msgspec

from anvilmq_cli.cronjobs.cronjob_files import FailureRule, Metadata, Source
from anvilmq_manifests import inline, pitfalls, schema
from anvilmq_manifests.resources import JOB_SCHEDULER
from anvilmq_manifests.specs import ManifestError
from anvilmq_manifests.validation import API_VERSION

Manifest = dict[str, Any]

MAX_OVERLAPPING_RUNS: Final = 10
"""Each CronJob's share of its pool's concurrency. Its queue enforces the share, so that it cannot
delay the others.
"""

_COMMON_DIFFERENCES: Final = {
    "spec.suspend": "when you resume a scheduler, it does not start a run that it missed while it was suspended",
    "spec.timeZone": (
        "if daylight saving time skips the scheduled time, the run starts when the clocks have changed. "
        "If that time occurs twice, there is only one run"
    ),
    "spec.concurrencyPolicy": (
        "with Allow, runs queue up while a quota or an admission policy rejects their Jobs. "
        "All of them start afterwards, and not only the latest"
    ),
    "spec.jobTemplate.spec.template": "an attempt fails if its pod has not started within an hour",
    "spec.jobTemplate.spec.backoffLimit": (
        "an evicted pod is replaced without counting as a failure, up to 10 times per attempt, unless backoffLimit is 0"
    ),
    "spec.jobTemplate.spec.podReplacementPolicy": (
        "a replacement pod starts only when the old pod has terminated, or one minute after its grace period has ended"
    ),
    "spec.failedJobsHistoryLimit": (
        "each attempt is a separate Job, so this limit counts failed attempts instead of failed runs. "
        "The run's log keeps the output of every attempt"
    ),
    "status": "kube-state-metrics has no kube_cronjob_* series for a JobScheduler, and a failed run does not degrade its Argo CD Application, so alerts on either stop firing",
}
"""The differences that are reported once per import, by the CronJob's field."""

_JOB: Final = "spec.jobTemplate.spec"
_MAX_SECONDS: Final = 315_360_000
_MAX_ATTEMPTS: Final = 1_000
_MAX_SCHEDULE_LENGTH: Final = 100
_MAX_HISTORY: Final = 100_000
_MAX_POD_HISTORY: Final = 1_000
_MAX_DISRUPTIONS: Final = 999
_BACKOFF: Final = {
    "type": "Exponential",
    "delaySeconds": 10,
    "maxDelaySeconds": 600,
    "jitterPercent": 0,
}
"""The delays of the Kubernetes Job controller."""
_EXIT_CODES: Final = frozenset(range(1, 256))
_KUEUE_PREFIX: Final = "kueue.x-k8s.io/"
_OWNERSHIP_PREFIXES: Final = (
    "app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "applyset.kubernetes.io/",
    "argocd.argoproj.io/instance", "argocd.argoproj.io/tracking-id", "helm.sh/", "helm.toolkit.fluxcd.io/",
    "kapp.k14s.io/", "kubectl.kubernetes.io/", "kustomize.toolkit.fluxcd.io/", "meta.helm.sh/",
)  # fmt: skip
"""Labels and annotations by which a deployment tool would claim the new resource, and then prune
it.
"""
_ZONE_PREFIX: Final = re.compile(r"(?:CRON_)?TZ=(\S+) (.*)")
_CRON_FIELDS: Final = (range(60), range(24), range(1, 32), range(1, 13), range(7))
_STEP: Final = re.compile(r"([*?]|\w+)(?:-\w+)?/(\d+)", re.ASCII)
_PAYLOAD_REFERENCE: Final = re.compile(r"\$\(data[.)]")


class Unsupported(Exception):
    """The CronJob is valid, but its replacement would not do the same work."""


class Options(msgspec.Struct, frozen=True):
    """Choices that apply to every CronJob.

    Attributes:
        time_zone: The zone of the CronJobs that set none.
        history: The number of runs to keep instead of each CronJob's limits.
        suspend: Whether to suspend every scheduler.
        pool: The WorkerPool for the pods, or an empty string to put each pod into its scheduler.
        in_place: Whether the tool that deployed each CronJob deploys its scheduler, and so needs
            all of its metadata.
    """

    time_zone: str = ""
    history: int | None = None
    suspend: bool = False
    pool: str = ""
    in_place: bool = False


class Conversion:
    """The replacement for one CronJob.

    Attributes:
        warnings: One message for each field whose behaviour is not preserved.

    Raises:
        ManifestError: The schedule or time zone is invalid.
        Unsupported: The CronJob cannot be replaced.
    """

    def __init__(self, source: Source, options: Options) -> None:
        self._metadata, self._spec, self._pod = (
            source.cronjob.metadata,
            source.cronjob.spec,
            source.pod,
        )
        self._job = self._spec.job_template.spec
        self._options = options
        labels = self._spec.job_template.metadata.labels | self._job.template.metadata.labels
        self._kueue_labels = {
            key: value for key, value in labels.items() if key.startswith(_KUEUE_PREFIX)
        }
        self.name, self.namespace = self._metadata.name, self._metadata.namespace
        self.queue_name = inline.scheduler_queue(self.name)
        self.warnings = list(source.warnings)
        self._check_supported()
        self.scheduler = self._build_scheduler()
        self.queue = self._build_queue()
        pod_options = self._pod_options()
        _check_references(pod_options["pod"])
        self.handler = {
            "name": self.name,
            "queues": [self.queue_name],
            **inline.POD_DEFAULTS,
            **pod_options,
        }
        if not options.pool:
            self.scheduler["spec"]["jobTemplate"] |= pod_options

    def _warn(self, field: str, message: str) -> None:
        self.warnings.append(f"{field}: {message}")

    def _clamp(self, field: str, value: int, low: int, high: int) -> int:
        clamped = max(low, min(value, high))
        if clamped != value:
            self._warn(field, f"must be {low} to {high}, so {value} becomes {clamped}")
        return clamped

    def _check_supported(self) -> None:
        job = self._job
        # A Job never runs more pods at a time than it needs completions.
        parallelism = (
            job.parallelism if job.completions is None else min(job.parallelism, job.completions)
        )
        for field, value, supported in (
            ("completions", 1 if job.completions is None else job.completions, 1),
            ("parallelism", parallelism, 1),
            ("completionMode", job.completion_mode, "NonIndexed"),
        ):
            if value != supported:
                raise Unsupported(
                    f"{_JOB}.{field}: is {value}, but a pod handler runs exactly one pod per attempt"
                )
        if job.managed_by != "kubernetes.io/job-controller":
            raise Unsupported(
                f"{_JOB}.managedBy: the runner cannot hand its Jobs to {job.managed_by}"
            )
        try:
            schema.check({"spec": job.template.spec}, schema.POD, f"{_JOB}.template")
        except ManifestError as error:
            # The CronJob may work, because a lenient client lets the API server drop the field.
            raise Unsupported(f"no run of a JobScheduler could start: {error}") from None
        for container in (*self._pod.init_containers, *self._pod.containers):
            for variable in container.env:
                if _PAYLOAD_REFERENCE.search(variable.value):
                    raise Unsupported(
                        f"env {variable.name} of container {container.name}: "
                        "a pod handler would replace its $(data) reference with the job's payload"
                    )

    def _build_scheduler(self) -> Manifest:
        spec = self._timing()
        if self._is_suspended():
            spec["suspend"] = True
        spec["concurrencyPolicy"] = self._spec.concurrency_policy
        if (deadline := self._spec.starting_deadline_seconds) is not None:
            spec["startingDeadlineSeconds"] = self._clamp(
                "spec.startingDeadlineSeconds", deadline, 1, _MAX_SECONDS
            )
        if self._options.pool:
            spec["waitingRuns"] = "Latest"
        else:
            history = self._options.history
            limits = {
                "completed": self._spec.successful_jobs_history_limit,
                "failed": self._spec.failed_jobs_history_limit,
            }
            spec["history"] = {
                name: min(history or limit, _MAX_HISTORY) for name, limit in limits.items()
            }
        spec["jobTemplate"] = self._job_template()
        for owner in self._metadata.owner_references:
            self._warn(
                "metadata.ownerReferences",
                f"{owner.get('kind')} {owner.get('name')} manages this CronJob, and may resume or recreate it",
            )
        scheduler = manifest("JobScheduler", self.name, self.namespace, spec)
        scheduler["metadata"] |= _labels_and_annotations(
            self._metadata, () if self._options.in_place else _OWNERSHIP_PREFIXES
        )
        return scheduler

    def _timing(self) -> Manifest:
        schedule, zone = (
            " ".join(self._spec.schedule.split()),
            self._spec.time_zone or self._options.time_zone,
        )
        if match := _ZONE_PREFIX.fullmatch(schedule):
            zone, schedule = match.groups()
        if not schedule.startswith("@") and len(schedule.split()) != 5:
            raise ManifestError(
                f"spec.schedule: expected 5 fields (minute hour day month weekday), got {schedule!r}"
            )
        if len(schedule) > _MAX_SCHEDULE_LENGTH:
            raise Unsupported(
                f"spec.schedule: exceeds {_MAX_SCHEDULE_LENGTH} characters; shorten it with ranges"
            )
        if schedule.startswith("@every"):
            self._warn(
                "spec.schedule",
                "@every is aligned to the Unix epoch rather than to the CronJob's creation",
            )
        elif not schedule.startswith("@") and (plain := _without_long_steps(schedule)) != schedule:
            self._warn(
                "spec.schedule",
                f"a step in {schedule!r} is larger than its field, so the same times are written as {plain!r}",
            )
            schedule = plain
        return {"schedule": schedule, "timeZone": zone} if zone else {"schedule": schedule}

    def _is_suspended(self) -> bool:
        # Kueue resumes a suspended Job when it admits it.
        never_starts = self._job.suspend and not self._kueue_labels
        if never_starts:
            self._warn(
                f"{_JOB}.suspend",
                "the runner does not create suspended Jobs, so the scheduler is suspended instead",
            )
        return self._options.suspend or self._spec.suspend or never_starts

    def _job_template(self) -> Manifest:
        """Return the scheduler's job options, and warn if retries will behave differently."""
        retries = self._clamp(f"{_JOB}.backoffLimit", self._job.backoff_limit, 0, _MAX_ATTEMPTS - 1)
        template: Manifest = {}
        if self._options.pool:
            template["queue"] = self.queue_name
            template["name"] = self.name
        template["maxAttempts"] = retries + 1
        if retries:
            template["backoff"] = dict(_BACKOFF)
        ttl_s = self._job.ttl_seconds_after_finished
        if ttl_s is not None and not (self._options.pool or self._options.history):
            template["ttlSecondsAfterFinished"] = min(ttl_s, _MAX_SECONDS)
        keeps_state = any(
            "emptyDir" in volume or "ephemeral" in volume for volume in self._pod.volumes
        )
        has_several_containers = len(self._pod.containers) + len(self._pod.init_containers) > 1
        # With OnFailure, Kubernetes restarts only the failed container, in the same pod.
        retried_in_same_pod = retries > 0 and self._pod.restart_policy == "OnFailure"
        if retried_in_same_pod and (keeps_state or has_several_containers):
            self._warn(
                f"{_JOB}.template.spec.restartPolicy",
                "a retry now uses a new pod, so every container runs again and temporary volumes start empty",
            )
        return template

    def _build_queue(self) -> Manifest:
        history, ttl_s = self._options.history, self._job.ttl_seconds_after_finished
        max_age_s = _MAX_SECONDS if history or ttl_s is None else min(ttl_s, _MAX_SECONDS)
        retention: Manifest = {}
        for count_field, age_field, limit in (
            (
                "maxCompleted",
                "completedSeconds",
                history or self._spec.successful_jobs_history_limit,
            ),
            ("maxFailed", "failedSeconds", history or self._spec.failed_jobs_history_limit),
        ):
            # A count of 0 would mean no limit.
            retention |= {count_field: limit, age_field: max_age_s} if limit else {age_field: 0}
        spec = {
            "queueName": self.queue_name,
            "maxActive": MAX_OVERLAPPING_RUNS,
            "retention": retention,
        }
        return manifest("Queue", self.queue_name, self.namespace, spec)

    def _pod_options(self) -> Manifest:
        """Return the pod, and the options that differ from the defaults of a scheduler's own
        pod.
        """
        job, rules = self._job, self._job.pod_failure_policy.rules
        handler: Manifest = {"startTimeoutSeconds": 0} if self._kueue_labels else {}
        if (deadline := job.active_deadline_seconds) is not None:
            handler["activeDeadlineSeconds"] = self._clamp(
                f"{_JOB}.activeDeadlineSeconds", deadline, 1, _MAX_SECONDS
            )
        if any(map(_ignores_disruptions, rules)):
            handler["maxDisruptions"] = _MAX_DISRUPTIONS
        elif not job.backoff_limit:
            handler["maxDisruptions"] = 0
        # Kubernetes defaults to Failed for a Job that has a podFailurePolicy.
        if job.pod_replacement_policy == "Failed" or rules:
            handler["lostPodTimeoutSeconds"] = 0
        history = {
            "succeeded": min(self._spec.successful_jobs_history_limit, _MAX_POD_HISTORY),
            "failed": min(self._spec.failed_jobs_history_limit, _MAX_POD_HISTORY),
        }
        if job.ttl_seconds_after_finished is not None:
            history["ttlSeconds"] = min(job.ttl_seconds_after_finished, _MAX_SECONDS)
        if history != inline.POD_DEFAULTS["podHistory"]:
            handler["podHistory"] = history
        if exit_codes := self._permanent_exit_codes():
            handler["permanentExitCodes"] = exit_codes
        if self._job.manual_selector:
            self._warn(f"{_JOB}.manualSelector", "has no equivalent and is left out")
        metadata = self._pod_metadata()
        spec = self._job.template.spec | {"restartPolicy": "Never"}
        return handler | {
            "pod": {"metadata": metadata, "spec": spec} if metadata else {"spec": spec}
        }

    def _pod_metadata(self) -> Manifest:
        job, pod = self._spec.job_template.metadata, self._job.template.metadata
        # Adding the Job's other labels to the pod could make a Service or a NetworkPolicy select
        # it.
        pod = msgspec.structs.replace(pod, labels=pod.labels | self._kueue_labels)
        for field, on_job, carried in (
            ("labels", job.labels, pod.labels),
            ("annotations", job.annotations, {}),
        ):
            if lost := sorted(key for key, value in on_job.items() if carried.get(key) != value):
                self._warn(
                    f"spec.jobTemplate.metadata.{field}",
                    f"the Jobs will not have {', '.join(lost)}",
                )
        return _labels_and_annotations(pod)

    def _permanent_exit_codes(self) -> list[int]:
        """Return the exit codes for which the first matching rule of podFailurePolicy fails the
        Job.
        """
        unmatched, permanent = set(_EXIT_CODES), set[int]()
        for index, rule in enumerate(self._job.pod_failure_policy.rules):
            field = f"{_JOB}.podFailurePolicy.rules[{index}]"
            if (requirement := rule.on_exit_codes) is None:
                if not _ignores_disruptions(rule):
                    self._warn(field, "has no equivalent and is left out")
                continue
            values = set(requirement.values)
            matched = unmatched & values if requirement.operator == "In" else unmatched - values
            unmatched -= matched
            if rule.action == "FailJob":
                permanent |= matched
            elif rule.action != "Count":
                self._warn(
                    field, f"{rule.action} has no equivalent; these exit codes now use an attempt"
                )
            if (
                requirement.container_name
                and len(self._pod.containers) + len(self._pod.init_containers) > 1
            ):
                self._warn(
                    f"{field}.onExitCodes.containerName", "the rule now applies to every container"
                )
        return sorted(permanent)


def common_differences(conversions: list[Conversion]) -> dict[str, str]:
    """Return notes on how all schedulers differ from CronJobs, keyed by the CronJob field.

    The notes are printed once for the whole import, instead of once per CronJob.
    """
    if not conversions:
        return {}
    differences = dict(_COMMON_DIFFERENCES)
    policies = {conversion.scheduler["spec"]["concurrencyPolicy"] for conversion in conversions}
    if "Allow" not in policies:
        # The note about this field describes only the Allow policy.
        del differences["spec.concurrencyPolicy"]
    return differences


def manifest(kind: str, name: str, namespace: str, spec: Manifest) -> Manifest:
    """Build a resource. Without a namespace, kubectl chooses one, as it would have for the
    CronJob.
    """
    metadata = {"name": name, "namespace": namespace} if namespace else {"name": name}
    return {"apiVersion": API_VERSION, "kind": kind, "metadata": metadata, "spec": spec}


def _without_long_steps(schedule: str) -> str:
    """Replace an item such as `*/90`, which a JobScheduler rejects, with its only match."""
    fields = []
    for field, values in zip(schedule.split(), _CRON_FIELDS, strict=True):
        items = []
        for item in field.split(","):
            match = _STEP.fullmatch(item)
            if match is None or int(match[2]) <= len(values):
                items.append(item)
            elif match[1] in ("*", "?"):
                items.append(str(values[0]))
            else:
                items.append(match[1])
        fields.append(",".join(items))
    return " ".join(fields)


def _check_references(pod: Manifest) -> None:
    """Raise Unsupported if the operator would reject the pod for text such as `$(item)`."""
    try:
        pitfalls.check(JOB_SCHEDULER, {"jobTemplate": {"pod": pod}})
    except ManifestError as error:
        raise Unsupported(f"its JobScheduler would be rejected: {error}") from None


def _labels_and_annotations(
    metadata: Metadata, excluded_prefixes: tuple[str, ...] = ()
) -> Manifest:
    return {
        field: kept
        for field, entries in (("labels", metadata.labels), ("annotations", metadata.annotations))
        if (
            kept := {
                key: value
                for key, value in entries.items()
                if not key.startswith(excluded_prefixes)
            }
        )
    }


def _ignores_disruptions(rule: FailureRule) -> bool:
    conditions = {
        (str(item.get("type")), str(item.get("status", "True"))) for item in rule.on_pod_conditions
    }
    return rule.action == "Ignore" and conditions == {("DisruptionTarget", "True")}
