"""The name, labels and annotations of an attempt's Job."""

import re
from collections.abc import Mapping
from typing import Final

import msgspec

from anvilmq_common.jobs import SLOT_DIGEST_LENGTH, SLOT_HEADER_PREFIX
from anvilmq_manifests.resources import GROUP
from anvilmq_pods import parts
from anvilmq_pods.handlers import Handler, Pool

JOB_ID: Final = f"{GROUP}/job-id"
GROUP_HASH: Final = f"{GROUP}/group-hash"
SCHEDULER_HASH: Final = f"{GROUP}/scheduler-hash"
FLOW_ID: Final = f"{GROUP}/flow-id"
GRAPH: Final = f"{GROUP}/graph-"
"""Followed by a depth, the label with the ID of the nested graph at that depth."""
ATTEMPT: Final = f"{GROUP}/attempt"
STARTS_BEFORE_RETRY: Final = f"{GROUP}/starts-before-retry"
TTL: Final = f"{GROUP}/ttl-seconds"
"""Label that holds the TTL to set once the outcome has been reported."""
REPORTED: Final = f"{GROUP}/reported"
"""Label of a finished Job whose outcome the broker no longer needs."""
REPLACEMENT: Final = f"{GROUP}/replacement"
"""Label that counts the disrupted Jobs that this one follows in the same attempt."""
HANDLER_HASH: Final = f"{GROUP}/handler-hash"
KEEP: Final = f"{GROUP}/keep"
"""Label with the numbers of succeeded and failed Jobs to keep, such as 3-1.

A Job with this label does not need the TTL label.
"""
OUTCOME: Final = f"{GROUP}/outcome"
"""Label of a reported Job that counts toward those numbers."""
STORE_ID: Final = f"{GROUP}/store-id"
"""Label that identifies the broker's data, which a new volume or a restore replaces."""
SPARED: Final = f"{GROUP}/spared"
"""Label of a Job from replaced data, once an Event has reported it."""
RESULT_FROM: Final = f"{GROUP}/result-from"
"""Label with the handler's resultFrom, which an edit must not change for a pod that has started."""
FAILURE: Final = f"{GROUP}/failure"
"""Annotation of a Job that says why its pod failed.

It preserves the reason if the pod is deleted before the failure is reported to the broker.
"""
RUNNER_FAILURE: Final = f"{GROUP}/verdict"
"""Annotation of a Job with the error that made a runner end the attempt and stop the pod."""
DISRUPTION: Final = f"{GROUP}/disruption"
"""Annotation of a Job that says how its pod was disrupted.

The runner keeps such a Job from starting another pod.
"""
SUCCESS: Final = f"{GROUP}/success"
"""Annotation of a Job with the name of a pod that was deleted just after it had succeeded.

Kubernetes marks such a Job as failed.
"""
QUOTA: Final = f"{GROUP}/quota"
"""Annotation with a quota's refusal, on a Job that a runner has suspended until its turn."""
NOT_BACKED_UP: Final = {"velero.io/exclude-from-backup": "true"}
"""Velero would restore a Job without its status, and Kubernetes would then run it again."""
JOB_NAME: Final = "batch.kubernetes.io/job-name"
"""Label that Kubernetes puts on a Job's pods."""
_SLOT_HEADER: Final = re.compile(f"{SLOT_HEADER_PREFIX}([0-9a-f]{{{SLOT_DIGEST_LENGTH}}})")
_VALID_JOB_ID: Final = re.compile(r"[0-9A-Za-z]{1,63}")


class AttemptId(msgspec.Struct, frozen=True):
    """Identifies an attempt.

    It stays the same after a release or a stall, so another runner can adopt the Job.
    """

    job_id: str
    number: int
    starts_before_retry: int = 0

    @classmethod
    def of(cls, labels: Mapping[str, str]) -> AttemptId:
        """Read the identity from a Job's labels. Raises KeyError or ValueError if invalid."""
        return cls(labels[JOB_ID], int(labels[ATTEMPT]), int(labels[STARTS_BEFORE_RETRY]))

    def job_name(self, handler: str, replacement: int = 0) -> str:
        """Return the name of the Kubernetes Job, which can have at most 63 characters."""
        retry = f"-r{self.starts_before_retry}" if self.starts_before_retry else ""
        suffix = f"-{self.job_id.lower()}-{self.number}{retry}" + (
            f"-d{replacement}" if replacement else ""
        )
        prefix = (
            re.sub(r"[^a-z0-9]+", "-", handler.lower())[: min(20, 63 - len(suffix))].strip("-")
            or "job"
        )
        return prefix + suffix

    def has_job_name(self, handler: str, name: str) -> bool:
        """Return whether the attempt's first Job, or one of its replacements, has this name."""
        suffix = re.search(r"-d(\d+)$", name)
        return name == self.job_name(handler, int(suffix[1]) if suffix else 0)

    @property
    def labels(self) -> dict[str, str]:
        """The labels that `of` reads."""
        return {
            JOB_ID: self.job_id,
            ATTEMPT: str(self.number),
            STARTS_BEFORE_RETRY: str(self.starts_before_retry),
        }


def relations(
    job_id: str, queue: str, group_id: str | None, scheduler: str | None
) -> dict[str, str]:
    """Return the labels that tie a Kubernetes Job to its AnvilMQ job, its group and its scheduler.

    Before it starts a pod, the runner uses them to find the earlier pods that must not overlap with
    it.
    """
    labels = {JOB_ID: job_id}
    if group_id:
        labels[GROUP_HASH] = parts.fingerprint([queue, group_id])
    if scheduler:
        labels[SCHEDULER_HASH] = parts.fingerprint(scheduler)
    return labels


def slot_labels(headers: Mapping[str, str]) -> dict[str, str]:
    """Return a label for each concurrency slot that a step's headers name.

    The label's key contains the slot's digest, and its value is the job ID of the run that holds
    the slot. A header with any other value is ignored, because Kubernetes might reject it as a
    label.
    """
    labels = {}
    for name, holder in headers.items():
        match = _SLOT_HEADER.fullmatch(name)
        if match and _VALID_JOB_ID.fullmatch(holder):
            labels[f"{GROUP}/slot-{match[1]}"] = holder
    return labels


def readable_labels(
    handler: str, queue: str, scheduler: str | None, flow_id: str = "", step: str = ""
) -> dict[str, str]:
    """Return labels for people and other tools. Invalid characters become dashes."""
    names = {
        "handler": handler,
        "queue": queue,
        "scheduler": scheduler or "",
        "flow-id": flow_id,
        "step": step,
    }
    values = {
        key: re.sub(r"[^A-Za-z0-9_.-]", "-", name)[:63].strip("_.-") for key, name in names.items()
    }
    return {f"{GROUP}/{key}": value for key, value in values.items() if value}


def retention_labels(pool: Pool, handler: Handler) -> dict[str, str]:
    """Return the labels that tell the runner how long, or how many, finished Jobs are kept."""
    history = handler.pod_history
    if history is None:
        return {TTL: str(handler.ttl_seconds_after_finished)}
    # The numbers to keep apply per handler, so the runner groups finished Jobs by HANDLER_HASH.
    labels = {
        KEEP: f"{history.succeeded}-{history.failed}",
        HANDLER_HASH: handler_hash(pool.name, handler.name),
    }
    if history.ttl_seconds is not None:
        labels[TTL] = str(history.ttl_seconds)
    return labels


def handler_hash(pool_name: str, handler_name: str) -> str:
    """Return the value of the HANDLER_HASH label on the Jobs of a handler."""
    return parts.fingerprint([pool_name, handler_name])
