"""Values that describe the steps of a graph. They are stored, so a new field must come last and have a default."""

from __future__ import annotations

from enum import IntEnum

from anvilmq_broker.domain.messages.common import Value


class StepKind(IntEnum):
    """The kind of a graph's node. The broker completes every kind except JOB. The values match the gRPC API."""

    JOB = 1
    FOR_EACH = 2
    SIGNAL = 3
    ROOT = 4


class RunIf(IntEnum):
    """Which outcomes of its dependencies let a step run. The values match the gRPC API."""

    SUCCEEDED = 1
    FAILED = 2
    FINISHED = 3


class Condition(Value, frozen=True):
    """Compares a value with a list.

    Attributes:
        value: A JSON document that can contain references.
        options: The JSON scalars to compare it with.
        negated: Whether the value must differ from all of the options.
    """

    value: bytes
    options: tuple[str, ...]
    negated: bool = False


class Step(Value, frozen=True):
    """The options of a step. The node's key is the step's name, and the job of a FOR_EACH step describes its items.

    Attributes:
        depends_on: The steps that must finish first. Compiling adds those in `uses`.
        for_each: A JSON document that can contain references, and whose value is the array of items.
        parallelism: Maximum number of items to run at a time, or 0 for no limit.
        timeout_ms: How long to wait for the signal, or 0 for no limit.
        uses: The steps whose results this one refers to. Compiling sets it.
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


class StepInfo(Value, frozen=True):
    """The part of a stored step that is small enough to load for a whole graph.

    Attributes:
        queue: The queue of the step's job or items.
        gate: The job's delay, relative expiry time and LIFO flag, which apply again when its inputs are reset.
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
