"""Finds the Queues that Kustomize's name prefix or suffix has separated from their users.

Kustomize renames a Queue, but not the queue that a pool or a job names. A Queue that no document
uses is not a mistake in itself, because an application may use it.
"""

from collections.abc import Iterator
from typing import Any, NamedTuple

from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_cli.output.lint_report import LintResult


class _Use(NamedTuple):
    """A queue, and the resource that names it."""

    queue: str
    kind: str
    name: str


def check_queues[T](entries: list[ParsedDocument[T]]) -> list[LintResult]:
    """Return a warning for each unused Queue that seems to be meant for another queue."""
    uses = [use for entry in entries for use in _uses(entry)]
    queues = [entry for entry in entries if entry.kind == "Queue"]
    configured = {_queue_name(entry.document) or _name(entry.document) for entry in queues}
    results = []
    for entry in queues:
        name = _name(entry.document)
        if _queue_name(entry.document) or any(use.queue == name for use in uses):
            continue
        for use in uses:
            if use.queue not in configured and _has_same_affixes(name, use):
                results.append(LintResult(entry.where, None, [_warning(name, use)]))
                break
    return results


def _has_same_affixes(name: str, use: _Use) -> bool:
    """Return whether `name` is the used queue's name, with its user's prefix and suffix."""
    prefix, queue, suffix = name.rpartition(use.queue)
    if not queue:
        return False
    # Without a separator, "mailer" would be "mail" with a suffix.
    is_separated = prefix[-1:] in ("", "-", ".") and suffix[:1] in ("", "-", ".")
    return is_separated and use.name.startswith(prefix) and use.name.endswith(suffix)


def _warning(name: str, use: _Use) -> str:
    return (
        f"spec.queueName: is not set, so these settings apply to queue {name}, but {use.kind} "
        f"{use.name} uses queue {use.queue}; if they are meant for that queue, set it to {use.queue}, "
        f"and delete the Queue first if it exists; otherwise, set it to {name}"
    )


def _uses[T](entry: ParsedDocument[T]) -> list[_Use]:
    if entry.kind not in ("WorkerPool", "JobScheduler", "FlowTemplate", "Queue"):
        return []
    return [
        _Use(queue, entry.kind, _name(entry.document))
        for queue in _named_queues(entry.document.get("spec"))
        if isinstance(queue, str) and queue
    ]


def _named_queues(spec: Any) -> Iterator[Any]:
    """Yield the queues that a spec names. The spec has not been validated."""
    if not isinstance(spec, dict):
        return
    yield from _items(spec, "queues")
    steps = [*_items(spec, "steps"), *_items(spec, "finally")]
    jobs = [step.get("job") for step in steps if isinstance(step, dict)]
    jobs += [spec.get("jobTemplate"), spec.get("deadLetter"), *_items(spec, "nodes")]
    for job in jobs:
        if isinstance(job, dict):
            yield job.get("queue")


def _items(spec: dict[str, Any], field: str) -> list[Any]:
    value = spec.get(field)
    return value if isinstance(value, list) else []


def _name(document: Any) -> str:
    match document:
        case {"metadata": {"name": str(name)}}:
            return name
    return ""


def _queue_name(document: Any) -> str:
    match document:
        case {"spec": {"queueName": str(name)}}:
            return name
    return ""
