"""Describes the result of an action, whether it was for one job, a selection or a filter."""

from typing import Final

from anvilmq.management.action_pages import ActionResult
from anvilmq_dashboard.presentation import remedies
from anvilmq_dashboard.presentation.formats import plural

PAST_TENSE: Final = {
    "retry": "Retried",
    "redrive": "Sent back",
    "promote": "Promoted",
    "cancel": "Cancelled",
    "delete": "Deleted",
    "pause": "Paused",
    "resume": "Resumed",
}


def headline(verb: str, result: ActionResult, subject: str = "job") -> str:
    """Return what an action has changed, such as "Cancelled 2 jobs and asked 1 job to stop"."""
    changed_count = result.changed - result.already_retried
    changed = f"{PAST_TENSE[verb]} {plural(changed_count, subject)}"
    stopping = f"{plural(result.signalled, subject)} to stop"
    if changed_count and result.signalled:
        return f"{changed} and asked {stopping}"
    if result.signalled:
        return f"Asked {stopping}"
    if changed_count:
        return changed
    return f"No {subject} was {PAST_TENSE[verb].lower()}"


def details(result: ActionResult, subject: str = "job") -> list[str]:
    """Return a sentence for each thing that the headline leaves out."""
    sentences = []
    if result.signalled:
        sentences.append(
            "A job is cancelled only when its handler, compensation or clean-up has ended."
        )
    if result.already_retried:
        jobs = plural(result.already_retried, "job")
        sentences.append(f"Deleted the dead letters of {jobs} that had already been retried.")
    if result.skipped:
        sentences.append(f"Skipped {plural(result.skipped, subject)}.")
    sentences += [_sentence(reason) for reason in result.skip_reasons.values()]
    sentences += [f"Warning: {_with_full_stop(warning)}" for warning in result.warnings]
    return sentences


def describe(verb: str, result: ActionResult) -> str:
    return " ".join([f"{headline(verb, result)}.", *details(result)])


def _sentence(text: str) -> str:
    return _with_full_stop(text[:1].upper() + text[1:])


def _with_full_stop(text: str) -> str:
    return f"{remedies.with_buttons(text).removesuffix('.')}."
