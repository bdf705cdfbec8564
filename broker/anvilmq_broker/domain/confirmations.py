"""Refuses a command that would do more than a person has confirmed (rule 6.18)."""

from collections.abc import Iterable

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.common import Confirmation


def check(
    confirmed: Confirmation | None,
    warnings: Iterable[str],
    *,
    later_steps: Iterable[str] = (),
    date: str = "",
) -> Rejection | None:
    """Return a rejection if the person has not seen one of these facts.

    A warning that no longer applies needs no new answer.
    """
    if confirmed is None:
        return None
    if confirmed.date and date and confirmed.date != date:
        return changed(f"the run would now be for {date}")
    for warning in warnings:
        if warning not in confirmed.warnings:
            return changed(f"it has a new warning ({warning.removesuffix('.')})")
    for step in later_steps:
        if step not in confirmed.later_steps:
            return changed(f"step {step!r} has run after the failure")
    return None


def changed(cause: str) -> Rejection:
    """Return the rejection of a command whose confirmation is out of date."""
    message = f"nothing was done, because {cause}; check the request and confirm it again"
    return Rejection("REVISION_MISMATCH", message, "confirmed", {"field": "confirmed"})
