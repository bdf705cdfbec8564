"""Decides what happens to a graph's node once its dependencies have finished (rules 9.2 to 9.7)."""

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain import events
from anvilmq_broker.domain.flows import references
from anvilmq_broker.domain.flows.references import Source
from anvilmq_broker.domain.jobs import lifecycle
from anvilmq_broker.domain.jobs.job import (
    CLEANING,
    HELD,
    OWNER,
    UNRESOLVED,
    Change,
    Context,
    Gate,
    Job,
    truncate_message,
)
from anvilmq_broker.domain.jobs.transitions import finish
from anvilmq_broker.domain.messages.approvals import DEFAULT_REJECT_REASON
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.graphs import Condition, RunIf, StepKind, StepOptions
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_common.jobs import MAX_RESULT_BYTES, UNAVAILABLE
from anvilmq_common.references import Reference, SubstitutionError

MAX_INPUT_BYTES: Final = 16 << 20
"""Maximum total size of the results that one step refers to."""
SKIPPED: Final = frozenset({FinishReason.CONDITION_NOT_MET, FinishReason.DEPENDENCY_FAILED})
_CAUSES_WITHOUT_AN_ERROR: Final[Mapping[int | None, str]] = {
    FinishReason.ATTEMPT_TIMEOUT: "its last attempt timed out",
    FinishReason.STALLED: "its lease expired, for example because its worker crashed",
}
# These three texts are a stored format, so never reword them. A stored reason that starts with one
# of them describes a result that is missing although nothing was lost, because the items or the
# nested steps still have their own results.
_ITEMS_TOO_LARGE: Final = "the results of its items total "
_ITEM_NOT_JSON: Final = "the result of item {} is not JSON"
_STEP_OMITTED: Final = "the result of step "
_NO_ARRAY: Final = re.compile(_ITEMS_TOO_LARGE + "|" + _ITEM_NOT_JSON.format("[0-9]+"))
_decode_items: Final = msgspec.json.Decoder(list[msgspec.Raw]).decode


class Outcome(NamedTuple):
    """The state of a step or an item. `state` is None if its job has been removed."""

    number: int
    name: str
    optional: bool = False
    state: int | None = None
    reason: int | None = None
    result_bytes: int = 0
    cleanup: bool = False
    was_rejected: bool = False

    @property
    def completed(self) -> bool:
        return self.state == State.COMPLETED

    @property
    def unfinished(self) -> bool:
        return self.state is not None and self.state < State.COMPLETED

    @property
    def counts_as_failed(self) -> bool:
        """Whether this outcome fails the flow and skips the steps that need success (rule 9.3)."""
        if self.reason in SKIPPED:
            return self.reason == FinishReason.DEPENDENCY_FAILED
        return not self.optional and self.state in (None, State.FAILED, State.CANCELLED)

    @property
    def verb(self) -> str:
        """Describe a finished step or item that did not complete."""
        if self.state is None:
            return "was removed"
        if self.reason in SKIPPED:
            return "was skipped"
        if self.state == State.FAILED:
            return "failed"
        return "was rejected" if self.was_rejected else "was cancelled"

    @property
    def status(self) -> str:
        """The value of `$(steps.NAME.state)` for a finished step."""
        if self.was_rejected and self.state == State.CANCELLED:
            return "cancelled"  # A rejection is not a state.
        return "completed" if self.completed else self.verb.removeprefix("was ")

    def error(self, job: Job | None) -> str | None:
        """The value of `$(steps.NAME.error)` for a finished step. `job` is its job, unless that was
        removed.
        """
        return (
            None
            if self.completed
            else job.finish_message
            if job and job.finish_message
            else f"it {self.verb}"
        )

    def tolerated(self) -> Outcome:
        """Return the same outcome, except that it does not count as failed."""
        return self._replace(
            optional=True,
            reason=FinishReason.CONDITION_NOT_MET if self.reason in SKIPPED else self.reason,
        )


def skip_for_dependencies(
    job: Job, step: StepOptions, dependencies: Sequence[Outcome], now_ms: int
) -> Change | None:
    """Skip a step if the outcomes of its dependencies do not let it run."""
    if step.cleanup:
        dependencies = [
            outcome if outcome.cleanup else outcome.tolerated() for outcome in dependencies
        ]
    failed = next((outcome for outcome in dependencies if outcome.counts_as_failed), None)
    if failed is not None and step.run_if is RunIf.SUCCEEDED:
        return _skip(
            job, FinishReason.DEPENDENCY_FAILED, f"step {failed.name!r} {failed.verb}", now_ms
        )
    if failed is None and step.run_if is RunIf.FAILED:
        return _skip(job, FinishReason.CONDITION_NOT_MET, "no dependency failed", now_ms)
    uses = set(step.uses)
    missing = [
        outcome for outcome in dependencies if outcome.name in uses and not outcome.completed
    ]
    if not missing:
        return None
    cause = max(missing, key=lambda outcome: outcome.counts_as_failed)
    if (
        step.when is not None
        and not cause.counts_as_failed
        and (unknown := _undecided_by(step, step.when, missing))
    ):
        problem = f"its condition cannot be evaluated, because step {unknown.name!r} {unknown.verb}"
        return fail(job, f"{problem}; retry the flow from that step", now_ms)
    reason = (
        FinishReason.DEPENDENCY_FAILED if cause.counts_as_failed else FinishReason.CONDITION_NOT_MET
    )
    return _skip(
        job, reason, f"it needs the result of step {cause.name!r}, which {cause.verb}", now_ms
    )


def _undecided_by(step: StepOptions, when: Condition, missing: Sequence[Outcome]) -> Outcome | None:
    """Return the first dependency whose missing result makes `step`'s condition an error.

    `missing` lists the dependencies that did not complete. The caller fails `step` if a dependency
    is returned, and otherwise skips `step`.
    """
    documents = (
        document
        for comparison in when.comparisons.values()
        for document in comparison.documents.values()
    )
    needed = {
        reference.step for reference in references.results_in(*documents) if not reference.optional
    }
    is_approval = step.kind is StepKind.SIGNAL
    for dependency in missing:
        # If a dependency was skipped, `step` is normally skipped too. An approval fails instead,
        # because skipping it would let the later steps run without being approved.
        is_ignored = dependency.reason in SKIPPED and not is_approval
        if dependency.name in needed and not is_ignored:
            return dependency
    return None


def check_inputs(job: Job, used: Sequence[Outcome], now_ms: int) -> Change | None:
    """Fail a step that refers to more data than the engine can load at once."""
    if (size := sum(outcome.result_bytes for outcome in used)) <= MAX_INPUT_BYTES:
        return None
    return fail(
        job,
        f"the results that it refers to total {size} bytes, but the limit is {MAX_INPUT_BYTES}",
        now_ms,
    )


def skip_for_condition(
    job: Job, when: Condition, sources: Mapping[str, Source], now_ms: int, *, is_approval: bool
) -> Change | None:
    """Skip a step if its condition is not met. Raise SubstitutionError if it cannot be resolved."""
    causes = []
    for one in when.comparisons.values():
        cause = (
            _unmet_list(one, sources, is_approval=is_approval)
            if one.options
            else _unmet_bound(one, sources)
        )
        if when.is_any and not cause:
            return None
        if cause:
            causes.append(cause)
            if not when.is_any:
                break
    return (
        _skip(job, FinishReason.CONDITION_NOT_MET, ", and ".join(causes), now_ms)
        if causes
        else None
    )


def _unmet_bound(when: Condition, sources: Mapping[str, Source]) -> str:
    def number(document: bytes) -> Decimal:
        text = references.resolve(document, sources, MAX_INPUT_BYTES)
        if (result := references.as_number(text)) is None:
            problem = f"{references.describe(document)} is {text[:100].decode(errors='ignore')}, which is not a number"
            raise SubstitutionError(f"its condition cannot be evaluated, because {problem}")
        return result

    value, above, below = (
        number(document) if document else None for document in (when.value, when.above, when.below)
    )
    assert value is not None
    if above is not None and value <= above:
        return f"{value} is not greater than {above}"
    return f"{value} is not less than {below}" if below is not None and value >= below else ""


def _unmet_list(when: Condition, sources: Mapping[str, Source], *, is_approval: bool) -> str:
    text = references.resolve(when.value, sources, MAX_INPUT_BYTES)
    value = _comparable(text)
    if any(value == _comparable(option.encode()) for option in when.options) != when.negated:
        return ""
    shown = text[:100].decode(errors="ignore")
    # Skipping an approval lets the later steps through, so the comparison must have been
    # meaningful.
    if is_approval and references.results_in(when.value) and not _is_comparable(text, when.options):
        raise SubstitutionError(
            f"its condition cannot be evaluated, because {shown} has another type than [{', '.join(when.options)}]"
        )
    relation = "is one of the excluded values" if when.negated else "is not one of"
    return f"{shown} {relation} [{', '.join(when.options)}]"


def missing_result_warning(name: str, when: Condition, sources: Mapping[str, Source]) -> str:
    """Return a warning if step `name`'s condition reads a step that returned no result.

    A missing result is compared as null, which is probably a mistake. There is no warning if the
    condition lists null among the options for that value, because its author then expects null.
    Comparisons without a list of options are not checked.

    `sources` has the results by step name. An empty string means that there is no warning.
    """
    comparisons = [comparison for comparison in when.comparisons.values() if comparison.options]
    nullable_values = {
        comparison.value
        for comparison in comparisons
        if any(option.strip() == "null" for option in comparison.options)
    }
    other_values = (
        comparison.value for comparison in comparisons if comparison.value not in nullable_values
    )
    for reference in references.results_in(*other_values):
        if reference.step not in sources:
            continue
        result, _ = sources[reference.step].stored
        if not result:
            return (
                f"the condition of step {name!r} compared null, because step {reference.step!r} returned no result; "
                "a pod must write its result to /dev/termination-log, or set resultFrom to use its output"
            )
    return ""


def _comparable(text: bytes) -> object:
    """Decode a scalar so that, unlike in Python, true differs from 1. Any other value equals
    nothing.
    """
    try:
        value = msgspec.json.decode(text, type=str | int | float | bool | None)
    except msgspec.DecodeError, RecursionError:
        return object()
    return isinstance(value, bool), value


def _is_comparable(text: bytes, options: Sequence[str]) -> bool:
    """Return whether a value has an option's JSON type. Any value can be compared with null."""

    def kind(document: bytes) -> bytes:
        first = document.lstrip()[:1]
        return b"0" if first in b"-0123456789" else first.replace(b"f", b"t")

    return not {kind(text), b"n"}.isdisjoint(kind(option.encode()) for option in options)


def items_of(step: StepOptions, sources: Mapping[str, Source]) -> list[msgspec.Raw]:
    """Return the items of a FOR_EACH step. Raise SubstitutionError if they are not an array."""
    try:
        return _decode_items(references.resolve(step.for_each, sources, MAX_INPUT_BYTES))
    except msgspec.DecodeError, RecursionError:
        raise SubstitutionError(
            f"the items must be an array, but {references.describe(step.for_each)} is not"
        ) from None


def release(job: Job, context: Context) -> Change:
    """Let a step or an item run. It may still wait for children that an earlier run added."""
    released = replace(
        job, graph_flags=job.graph_flags & ~(HELD | UNRESOLVED), pending=job.pending - 1
    )
    if released.pending:
        return Change(job, released, events.Kind.AWAITS_CHILDREN)
    return replace(lifecycle.open_gate(released, context), before=job)


def start(job: Job, now_ms: int, *, new_items: int = 0, timeout_ms: int = 0) -> Change:
    """Make a node without a job wait for its items, its steps or its signal."""
    expires_at_ms = (
        job.expires_at_ms if job.is_stopping else now_ms + timeout_ms if timeout_ms else 0
    )
    after = replace(
        job, started_at_ms=now_ms, pending=job.pending + new_items, expires_at_ms=expires_at_ms
    )
    return Change(
        job, replace(after, graph_flags=job.graph_flags & ~UNRESOLVED), events.Kind.AWAITS_CHILDREN
    )


def admit(item: Job, now_ms: int) -> Change:
    """Give an item that runs a template its place among the running items. It starts when it is
    next examined.
    """
    return Change(item, replace(item, started_at_ms=now_ms), events.Kind.AWAITS_CHILDREN)


def skip_item(item: Job, failures: int, now_ms: int) -> Change:
    """Skip an item of a loop that has exceeded `max_failures`."""
    return _skip(
        item, FinishReason.DEPENDENCY_FAILED, f"{failures} of the loop's items had failed", now_ms
    )


def hold_again(
    job: Job, pending: int, context: Context, restart: Gate | None, **options: bool
) -> Change:
    """Retry a node of a graph, which first waits for its dependencies and condition (rule 9.9).

    Args:
        pending: Number of children to wait for.
        restart: None if the node resumes with the same inputs. Otherwise the node starts from
            scratch, and this `Gate` has the delay, expiry and LIFO options for that new start.
        **options: The options of `lifecycle.retry`. A restart ignores them, and always resets the
            attempts.
    """
    # The extra count keeps the node waiting even after its children have finished, until its graph
    # lets it proceed.
    pending_with_hold = pending + 1
    flags = (job.graph_flags & ~CLEANING) | HELD
    if restart is None:
        change = lifecycle.retry(job, pending_with_hold, context, **options)
        gate = job.gate
    else:
        change = lifecycle.retry(job, pending_with_hold, context, reset_attempts=True)
        change = replace(change, job=replace(change.job, compensates=False, compensating=False))
        flags |= UNRESOLVED  # Its references must be replaced with the new inputs.
        # A job with only default options stores no gate.
        gate = None if restart == Gate() else restart
    if job.graph_flags & OWNER:
        flags |= UNRESOLVED  # This makes the node's children wait until it has started again.
    return replace(change, job=replace(change.job, graph_flags=flags, gate=gate, started_at_ms=0))


def complete(job: Job, result: bytes, now_ms: int, content_type: str = "") -> Change:
    """Complete a node without a job."""
    after = finish(job, State.COMPLETED, FinishReason.COMPLETED, now_ms)
    return Change(
        job, after, events.Kind.COMPLETED, result=result, result_content_type=content_type
    )


def fail(job: Job, problem: str, now_ms: int) -> Change:
    """Fail a step or an item because of its inputs or a limit."""
    with_message = replace(job, finish_message=truncate_message(problem))
    return Change(
        job,
        finish(with_message, State.FAILED, FinishReason.INVALID_INPUT, now_ms),
        events.Kind.FAILED,
    )


def fail_by_outcomes(
    job: Job, noun: str, failed: Sequence[Outcome], first: Job | None, context: Context
) -> Change:
    """Fail a root or a FOR_EACH step. `first` is the job of the first failed outcome, unless it was
    removed.
    """
    cause: JobRef | None = first.ref if first is not None else None
    return lifecycle.fail_by_child(job, cause, describe_failures(noun, failed, first), context)


def describe_failures(noun: str, failed: Sequence[Outcome], first: Job | None) -> str:
    """Summarize one or more failed steps or items in a sentence, such as "step 'load' failed (and 2
    more): timeout".

    `first` is the job of `failed[0]`, which supplies the cause, or None if that job is gone.
    """
    cause = ""
    if first is not None:
        cause = first.finish_message or _CAUSES_WITHOUT_AN_ERROR.get(first.finish_reason, "")
    if failed[0].was_rejected and cause == DEFAULT_REJECT_REASON:
        cause = ""
    detail = f": {cause}" if cause else ""
    others = f" (and {len(failed) - 1} more)" if len(failed) > 1 else ""
    return truncate_message(f"{noun} {failed[0].name!r} {failed[0].verb}{others}{detail}")


def failed_items(items: Sequence[Outcome]) -> list[Outcome]:
    """Return the items that count toward `max_failures`."""
    return [item for item in items if item.counts_as_failed and item.reason not in SKIPPED]


def root_causes(steps: Sequence[Outcome]) -> list[Outcome]:
    """Return the steps that fail a flow. Skipped steps count only if nothing else explains it."""
    failed = [step for step in steps if step.counts_as_failed]
    return [step for step in failed if step.reason not in SKIPPED] or failed


def select_results(last_steps: Sequence[Outcome]) -> list[Outcome]:
    """Return the steps whose results fit in the root's result together."""
    selected, size = [], len("{}")
    for step in last_steps:
        if (
            size + (entry := len(step.name) + len('"":,') + max(step.result_bytes, len("null")))
            <= MAX_RESULT_BYTES
        ):
            selected.append(step)
            size += entry
    return selected


def _unavailable_cause(source: Source) -> str:
    data, content_type = source.stored
    return data.decode(errors="replace") if content_type == UNAVAILABLE else ""


def lost_cause(source: Source) -> str:
    """Return why a worker could not deliver this result or a part of it, or an empty string."""
    if cause := _unavailable_cause(source):
        return "" if _NO_ARRAY.match(cause) else cause
    return next(
        (reason for reason in source.omitted.values() if not reason.startswith(_STEP_OMITTED)), ""
    )


def root_result(
    last_steps: Sequence[Outcome], sources: Mapping[str, Source], *, is_step: bool
) -> tuple[bytes, str]:
    """Combine the results of a graph's last steps into a JSON object, keyed by step name.

    Return the object and its content type. Results that are not JSON or are too large are omitted.
    A result is *lost* if a worker could not deliver all of it.

    Args:
        sources: The results by step name. A result that exceeds the size limit is absent.
        is_step: Whether the graph is a step of another graph. If so, the content type lists the
            lost and oversized parts, and other steps can still use the rest. If not, one lost part
            makes the whole result unavailable.
    """
    results: dict[str, msgspec.Raw] = {}
    omitted: dict[str, str] = {}  # The reason why each part is missing, by its path.
    for step in last_steps:
        name = step.name
        subject = f"{_STEP_OMITTED}{name!r}"
        source = sources.get(name)
        if source is None:
            remedy = "set its template's result to the parts that you need"
            omitted[name] = (
                f"{subject} does not fit in the limit of {MAX_RESULT_BYTES} bytes; {remedy}"
            )
            continue
        why_lost = lost_cause(source)
        if why_lost and not is_step:
            return unavailable(f"{why_lost} (in step {name!r})")
        if source.is_json:
            results[name] = msgspec.Raw(source.text)
            # The step's own result may have missing parts.
            omitted |= _omitted_below(name, source)
        elif why_lost:
            omitted[name] = truncate_message(f"{why_lost} (in step {name!r})")
        elif _unavailable_cause(source).startswith(_ITEMS_TOO_LARGE):
            # The step is a loop, and the results of its items are too large to combine.
            omitted[name] = f"{subject} {source.problem()}"
    result = msgspec.json.encode(results)
    content_type = references.incomplete_type(omitted) if is_step else ""
    return result, content_type


def _omitted_below(field: str | int, source: Source) -> dict[str, str]:
    return {f"{field}.{path}": reason for path, reason in source.omitted.items()}


def check_result_inputs(used: Sequence[Reference], steps: Sequence[Outcome]) -> str:
    """Return why a graph's declared result cannot be built, or an empty string if it can.

    `used` has the declaration's references to steps, such as `$(steps.build.result)`.
    """
    required = {
        reference.step
        for reference in used
        if reference.part == "result" and not reference.optional
    }
    incomplete = (step for step in steps if step.name in required and not step.completed)
    if missing := next(incomplete, None):
        return f"step {missing.name!r} {missing.verb}; write '$(steps.{missing.name}.result?)' to get null instead"
    used_names = {reference.source for reference in used}
    size = sum(step.result_bytes for step in steps if step.name in used_names)
    if size > MAX_INPUT_BYTES:
        return f"its inputs total {size} bytes, but the limit is {MAX_INPUT_BYTES}"
    return ""


def array_bytes(items: Sequence[Outcome]) -> int:
    """Return the size of the array of these items' results."""
    return 1 + sum((item.result_bytes or len("null")) + 1 for item in items)


def array_result(items: Sequence[Outcome], sources: Mapping[str, Source]) -> tuple[bytes, str]:
    """Return the result of a FOR_EACH step and its content type. `sources` has each item's name
    after a dot.

    If there can be no array, the result is the reason, which fails only the steps that refer to it.
    """
    if (size := array_bytes(items)) > MAX_RESULT_BYTES:
        remedy = "store the data elsewhere and return a reference"
        problem = f"{_ITEMS_TOO_LARGE}{size} bytes, but the limit is {MAX_RESULT_BYTES}; {remedy}"
    elif lost := next((item for item in items if lost_cause(sources[f".{item.name}"])), None):
        problem = f"{lost_cause(sources[f'.{lost.name}'])} (in item {lost.name})"
    elif binary := next((item for item in items if not sources[f".{item.name}"].is_json), None):
        problem = _ITEM_NOT_JSON.format(binary.name)
    else:
        results, omitted = [sources[f".{item.name}"] for item in items], dict[str, str]()
        for index, source in enumerate(results):
            omitted |= _omitted_below(index, source)
        return b"[%s]" % b",".join(source.text for source in results), references.incomplete_type(
            omitted
        )
    return unavailable(problem)


def unavailable(cause: str) -> tuple[bytes, str]:
    """Return a result that fails its readers with this cause, and its content type."""
    return truncate_message(cause).encode(), UNAVAILABLE


def _skip(job: Job, reason: FinishReason, cause: str, now_ms: int) -> Change:
    with_message = replace(job, finish_message=truncate_message(f"skipped because {cause}"))
    return Change(job, finish(with_message, State.CANCELLED, reason, now_ms), events.Kind.CANCELLED)
