"""Values that describe the steps of a graph. They are stored, so a new field must come last and
have a default.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final

from anvilmq_broker.domain.messages.common import Value

DEFAULT_CLEANUP_TIMEOUT_MS: Final = 3_600_000
DEFAULT_SLOT_TIMEOUT_MS: Final = 365 * 86_400_000
DEFAULT_NESTED_SLOT_TIMEOUT_MS: Final = 86_400_000
"""A nested run can deadlock, because the runs around it keep their own slots while it waits."""
MAX_CLEANUP_STEPS: Final = 100
MAX_COMPARISONS: Final = 16


class StepKind(IntEnum):
    """The kind of a graph's node. The broker completes every kind except JOB. The values match the
    gRPC API.
    """

    JOB = 1
    FOR_EACH = 2
    SIGNAL = 3
    ROOT = 4
    TEMPLATE = 5


class RunIf(IntEnum):
    """Which outcomes of its dependencies let a step run. The values match the gRPC API."""

    SUCCEEDED = 1
    FAILED = 2
    FINISHED = 3


class Condition(Value, frozen=True):
    """Compares a value with a list or with bounds, or combines such comparisons.

    Attributes:
        value: A JSON document that can contain references.
        options: The JSON scalars to compare it with.
        negated: Whether the value must differ from all of the options. With `parts`, whether one of
            them is enough. A field of its own would change the hash of every template that has a
            condition.
        above: If not empty, a JSON document like `value`, whose number the value must exceed.
        below: The same for a number that must exceed the value.
        parts: The comparisons to combine. If there are any, only `negated` also applies.
    """

    value: bytes
    options: tuple[str, ...]
    negated: bool = False
    above: bytes = b""
    below: bytes = b""
    parts: tuple[Condition, ...] = ()

    @property
    def is_any(self) -> bool:
        """Whether the condition is met as soon as one of its parts is."""
        return self.negated and bool(self.parts)

    @property
    def list_name(self) -> str:
        """The name of `parts` in the API."""
        return "any" if self.is_any else "all"

    @property
    def comparisons(self) -> dict[str, Condition]:
        """Each comparison, by its field path in the step."""
        if not self.parts:
            return {"when": self}
        return {f"when.{self.list_name}[{index}]": part for index, part in enumerate(self.parts)}

    @property
    def documents(self) -> dict[str, bytes]:
        """The fields of a comparison that can contain references, by their names in the API."""
        fields = {
            "value_json": self.value,
            "greater_than_json": self.above,
            "less_than_json": self.below,
        }
        return {name: document for name, document in fields.items() if document}


class TemplateCall(Value, frozen=True):
    """The template that a node runs. Its parameters are the data of the node's job.

    Attributes:
        allowed: The queue patterns of the token that started the flow, or None for every queue.
        zone: The time zone of the flow's `$(run.date)`.
    """

    name: str
    allowed: list[str] | None = None
    zone: str = ""


class RunLimit(Value, frozen=True):
    """Limits the concurrent runs of a template.

    Attributes:
        key: Each value has its own slots. It can contain placeholders until the run is rendered.
        name: If not empty, the slots belong to this name instead of the template.
        timeout_ms: The longest wait for a slot, or 0 for the default.
    """

    template: str
    limit: int = 1
    key: str = ""
    name: str = ""
    timeout_ms: int = 0

    def wait_ms(self, *, is_nested: bool) -> int:
        """Return the longest wait for a slot."""
        default_ms = DEFAULT_NESTED_SLOT_TIMEOUT_MS if is_nested else DEFAULT_SLOT_TIMEOUT_MS
        return self.timeout_ms or default_ms


class StepOptions(Value, frozen=True):
    """The options of a step. The node's key is the step's name, and the job of a FOR_EACH step
    describes its items.

    Attributes:
        depends_on: The steps that must finish first. Compiling adds those in `uses`.
        for_each: A JSON document that can contain references, and whose value is the array of
            items.
        parallelism: Maximum number of items to run at a time, or 0 for no limit.
        timeout_ms: How long to wait for the signal or for the node's own steps, or 0 for no limit.
        uses: The steps whose results this one cannot run without. Compiling sets it.
        reads: The `Reference.source` of each of its other references to outcomes. Compiling sets
            it.
        cleanup: Whether this is one of the `finally` steps of its graph.
        cleanup_steps: The number of `finally` steps among the node's own steps.
        cleanup_timeout_ms: Their time limit, or 0 for the default.
        in_loop: Whether this is an item of a loop over a template.
        is_tree: Whether the node has expanded a template that is a tree. The tree's root is then
            its only step.
        result: If not empty, a JSON document with references to the node's own steps, whose value
            is its result.
        version: For the root of a run, the version of its template that the run requires.
        concurrency: The limit that must leave room for the node before its own steps start.
    """

    kind: StepKind
    depends_on: tuple[str, ...] = ()
    run_if: RunIf = RunIf.SUCCEEDED
    optional: bool = False
    when: Condition | None = None
    for_each: bytes = b""
    parallelism: int = 0
    timeout_ms: int = 0
    uses: tuple[str, ...] = ()
    reads: tuple[str, ...] = ()
    template: TemplateCall | None = None
    max_failures: int | None = None
    cleanup: bool = False
    cleanup_steps: int = 0
    cleanup_timeout_ms: int = 0
    in_loop: bool = False
    is_tree: bool = False
    result: bytes = b""
    version: str = ""
    concurrency: RunLimit | None = None

    @property
    def cleanup_limit_ms(self) -> int:
        """The time limit of the node's `finally` steps, or 0 if it has none."""
        return (self.cleanup_timeout_ms or DEFAULT_CLEANUP_TIMEOUT_MS) if self.cleanup_steps else 0


class StepInfo(Value, frozen=True):
    """The part of a stored step that is small enough to load for a whole graph.

    Attributes:
        queue: The queue of the step's job or items.
        gate: The job's delay, relative expiry time and LIFO flag, which apply again when its inputs
            are reset.
    """

    kind: StepKind
    queue: str
    depends_on: tuple[str, ...] = ()
    run_if: RunIf = RunIf.SUCCEEDED
    optional: bool = False
    conditional: bool = False
    parallelism: int = 0
    timeout_ms: int = 0
    gate: tuple[int, int, bool] = (0, 0, False)
    cleanup: bool = False
    template: str = ""
    max_failures: int | None = None
    cleanup_limit_ms: int = 0
