"""Reads a FlowRun's recreate policy, and says whether the broker can honour it (rule 8.8)."""

from typing import Final

from anvilmq_manifests import recreate_policy
from anvilmq_manifests.recreate_policy import ANNOTATION, KEEP_OUTCOME, RUN_AGAIN
from anvilmq_operator import model
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Reason

NOT_SET: Final = ""
CONFIRMATIONS: Final = {
    KEEP_OUTCOME: "the broker keeps this FlowRun's record, so it will not run again if it is recreated",
    RUN_AGAIN: "this FlowRun will run again if it is recreated, even after a restore",
    NOT_SET: "this FlowRun has no recreate policy any more",
}
"""The message of the Event that confirms each value."""


def of(resource: model.Resource) -> str:
    """Return the value of the annotation, which may be invalid, or NOT_SET."""
    return resource.annotations.get(ANNOTATION, NOT_SET)


def keeps_outcome(resource: model.Resource) -> bool:
    """Return whether a recreated FlowRun shows the outcome of the earlier one."""
    return of(resource) == KEEP_OUTCOME


def accepts_earlier_outcome(resource: model.Resource) -> bool:
    """Return whether the FlowRun may show what an earlier one with its name did."""
    return of(resource) in (KEEP_OUTCOME, NOT_SET)


def obstacle(value: str) -> Diagnosis | None:
    """Return why a policy cannot take effect, or None if no reason is known."""
    if problem := recreate_policy.value_problem(value):
        return Diagnosis(Reason.INVALID_RECREATE_POLICY, f"the annotation {ANNOTATION} {problem}")
    return None


def replacement(resource: model.Resource) -> str:
    """Name the FlowRun that a user must create to try a finished one's work again."""
    return "a FlowRun with another name" if keeps_outcome(resource) else "a new FlowRun"
