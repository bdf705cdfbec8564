"""Keeps the Job of one attempt in the `QuotaLine` for as long as a quota refuses its pod."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

from anvilmq.outcomes import HandlerFailed
from anvilmq.pods import attempt, parts
from anvilmq.pods.deadline import Deadline, pod_ran_out_of_time
from anvilmq_operator import errors
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner.quota_line import Place, QuotaLine, held_for

_QUOTA_FIELDS: Final = (
    "activeDeadlineSeconds",
    "affinity",
    "priorityClassName",
    "resources",
    "runtimeClassName",
)
"""The fields of a pod, besides its containers, that decide which quotas apply and what it uses."""


class QuotaWait:
    """Joins and leaves the line on behalf of one attempt.

    Attributes:
        order: The position of the attempt's job among older and newer ones.
    """

    def __init__(self, line: QuotaLine, template: Mapping[str, Any], deadline: Deadline) -> None:
        self.order = (0, "")
        self._line = line
        self._template = template
        self._deadline = deadline
        self._place: Place | None = None

    def hold_behind_others(self, manifest: Live) -> None:
        """Make a new Job start suspended if pods of its size are already waiting."""
        if refusal := self._line.refusal_of(_size(self._template)):
            manifest["metadata"]["annotations"] = {attempt.QUOTA: refusal}
            manifest["spec"]["suspend"] = True

    def observe(self, job: Live, job_pods: Sequence[Live]) -> None:
        """Follow the Job's state. Raises HandlerFailed if its time runs out during a suspension."""
        refusal = held_for(job)
        if job_pods or (job["spec"].get("suspend") and not refusal):
            self.leave()
        elif refusal and self._place is None:
            self._join(job, refusal)
        elif refusal and self._place is not None and not self._place.is_suspended:
            # Either a suspension that timed out has taken effect, or the watch is lagging.
            self._place.is_unconfirmed = True
        if self._place is not None and self._place.is_suspended and self._deadline.has_passed():
            raise pod_ran_out_of_time(self._place.refusal)

    def explain(self, job: Live, warning: str) -> str:
        """Note the latest warning about a Job without a pod, and return why it has none."""
        place = self._place
        if place is not None and place.is_suspended:
            return f"{place.refusal}; the Job is suspended until its turn"
        if not warning:
            # Kubernetes limits the Events of each Job, so a new refusal may have none.
            return place.refusal if place else ""
        if not errors.names_exceeded_quota(warning):
            self.leave()
        elif place is None:
            self._join(job, warning)
        else:
            place.refusal = warning
            self._line.join(place)  # The line drops a Job whose pod it has seen, however briefly.
        return warning

    def leave(self) -> None:
        if self._place is not None:
            self._line.leave(self._place)
            self._place = None

    def _join(self, job: Live, refusal: str) -> None:
        self._place = Place(
            job["metadata"]["name"],
            self.order,
            _size(self._template),
            refusal,
            is_suspended=bool(held_for(job)),
            timeout_s=self._timeout_s,
        )
        self._line.join(self._place)

    def _timeout_s(self) -> int | None:
        try:
            return self._deadline.pod_timeout_s()
        except HandlerFailed:
            return 1  # Kubernetes then ends the Job for its deadline.


def _size(template: Mapping[str, Any]) -> str:
    """Return a value that is equal for the pods that a quota treats alike."""
    spec = template["spec"]
    containers = [*(spec.get("initContainers") or ()), *spec["containers"]]
    # An annotation can make a webhook add a sidecar.
    annotations = (template.get("metadata") or {}).get("annotations")
    resources = [container.get("resources") for container in containers]
    return parts.fingerprint([annotations, resources, *map(spec.get, _QUOTA_FIELDS)])
