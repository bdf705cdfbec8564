"""Keeps the Job of one attempt in the `QuotaLine` for as long as a quota refuses its pod."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from anvilmq_manifests import quantities
from anvilmq_operator import errors
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner.quota_line import Place, QuotaLine, held_for
from anvilmq_pods import attempt, parts
from anvilmq_pods.deadline import Deadline, pod_ran_out_of_time

_QUOTA_FIELDS: Final = (
    "activeDeadlineSeconds",
    "priorityClassName",
    "runtimeClassName",
)
"""The fields of a pod, besides its resources, that decide which quotas apply and what it uses."""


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
        self._has_joined = False

    def hold_behind_others(self, manifest: Live) -> None:
        """Make a new Job start suspended if pods of its size are already waiting."""
        if refusal := self._line.refusal_of(self._size(manifest)):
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

    def deadline_s(self) -> float | None:
        """Return the Unix time at which the runner must stop a pod that has waited in the line.

        Kubernetes would stop it later, because it counts a Job's limit from its latest resumption.
        """
        return self._deadline.at_s if self._has_joined else None

    def leave(self) -> None:
        if self._place is not None:
            self._line.leave(self._place)
            self._place = None

    def _join(self, job: Live, refusal: str) -> None:
        self._place = Place(
            job["metadata"]["name"],
            self.order,
            self._size(job),
            refusal,
            is_suspended=bool(held_for(job)),
        )
        self._has_joined = True
        self._line.join(self._place)

    def _size(self, job: Live) -> str:
        """Return a value that is equal for the Jobs whose pods a quota treats alike."""
        spec = job["spec"]["template"]["spec"]
        containers = [*(spec.get("initContainers") or ()), *spec["containers"]]
        resources = [_amounts(owner.get("resources") or {}) for owner in (spec, *containers)]
        # These two come from the template, because the runner adds values of each job to them. An
        # annotation can make a webhook add a sidecar.
        annotations = (self._template.get("metadata") or {}).get("annotations")
        affinity = self._template["spec"].get("affinity")
        return parts.fingerprint([annotations, affinity, resources, *map(spec.get, _QUOTA_FIELDS)])


def _amounts(resources: Mapping[str, Any]) -> list[tuple[str, str, str]]:
    """List requests and limits in one spelling, because the API server respells a quantity."""
    return sorted(
        (kind, name, _canonical(str(amount)))
        for kind in ("requests", "limits")
        for name, amount in (resources.get(kind) or {}).items()
    )


def _canonical(quantity: str) -> str:
    try:
        return str(quantities.parse(quantity).normalize())
    except ValueError:
        return quantity  # The API server reports an invalid one when the Job is created.
