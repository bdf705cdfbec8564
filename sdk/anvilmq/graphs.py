"""Builds flows whose steps depend on each other and pass their results along.

    graph = Graph("thumbnails")
    listing = graph.step("list", list_images, {"album": 7})
    thumbs = graph.step("resize", resize, {"url": item}, for_each=listing.result, parallelism=5)
    graph.step("publish", publish, {"thumbs": thumbs.result})
    flow = await app.add_flow(graph)

Attributes:
    item: In the payload of a step with `for_each`, the current item.
    run_id: In a template or a scheduled flow, the flow's ID.
    run_time: In a template or a scheduled flow, the time of the run in ISO 8601 format.
    run_date: In a template or a scheduled flow, the date of the run in the schedule's time zone.
    run_previous_time: In a scheduled flow, the time of the previous tick, or "" if there is none.
    run_previous_date: In a scheduled flow, the date of the previous tick, or "" if there is none.
    flow_state: In a clean-up step, "completed", "failed" or "cancelled".
    flow_error: In a clean-up step, a sentence that explains why the flow did not complete, or None.
    flow_errors: In a clean-up step, a list with the `step` and the `error` of each step that failed
        the flow.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, Literal, TypedDict, Unpack

import msgspec

from anvilmq import _codec, durations, options
from anvilmq._codec import checked
from anvilmq._jobs import references
from anvilmq._jobs.flow_templates import Concurrency as Concurrency  # noqa: PLC0414
from anvilmq._jobs.references import Bound as Bound  # noqa: PLC0414
from anvilmq._jobs.references import Condition as Condition  # noqa: PLC0414
from anvilmq._jobs.references import Reference as Reference  # noqa: PLC0414
from anvilmq._jobs.specs import JobRef, Spec
from anvilmq._producer.entries import EncodedJob
from anvilmq.durations import Duration
from anvilmq.options import SpecOptions
from anvilmq_proto.v1 import types_pb2

RunIf = Literal["succeeded", "failed", "finished"]
_RUN_IF: Final = {
    "succeeded": None,
    "failed": types_pb2.RUN_IF_FAILED,
    "finished": types_pb2.RUN_IF_FINISHED,
}

item: Final = Reference("item")
run_id: Final = Reference("run.id")
run_time: Final = Reference("run.time")
run_date: Final = Reference("run.date")
run_previous_time: Final = Reference("run.previousTime")
run_previous_date: Final = Reference("run.previousDate")
flow_state: Final = Reference("flow.state")
flow_error: Final = Reference("flow.error")
flow_errors: Final = Reference("flow.errors")


def param(name: str) -> Reference:
    """Refer to a parameter of a template. See `Anvil.store_template`.

    Args:
        name: The parameter's name.
    """
    if not name.isidentifier():
        raise ValueError(
            f"a parameter name must consist of letters, digits and underscores, got {name!r}"
        )
    return Reference(f"params.{name}")


class Step:
    """A step of a `Graph`.

    Attributes:
        name: The step's name.
    """

    __slots__ = ("name",)

    def __init__(self, name: str) -> None:
        self.name = name

    def __repr__(self) -> str:
        return f"<step {self.name}>"

    @property
    def result(self) -> Reference:
        """The step's result.

        A step that uses it depends on this one, and is skipped unless this one completes.
        """
        return Reference(f"steps.{self.name}.result")

    @property
    def optional_result(self) -> Reference:
        """Like `result`, but None if the step did not complete or an indexed field is missing."""
        return Reference(f"steps.{self.name}.result?")

    @property
    def state(self) -> Reference:
        """How the step finished: "completed", "failed", "cancelled", "skipped" or "removed"."""
        return Reference(f"steps.{self.name}.state")

    @property
    def error(self) -> Reference:
        """Why the step did not complete, or None if it did."""
        return Reference(f"steps.{self.name}.error")

    @property
    def items(self) -> Reference:
        """For a loop, a list with the `item`, `state`, `result` and `error` of each item."""
        return Reference(f"steps.{self.name}.items")


class Template:
    """A stored template with its parameters. Use it as a step, a call or a schedule.

    Args:
        name: The template's name. See `Anvil.store_template`.
        params: Its parameters. In `Graph.step` and `Anvil.schedule`, they can contain references.
    """

    def __init__(self, name: str, params: Mapping[str, Any] | None = None) -> None:
        self.name, self.params = name, dict(params or {})
        self._specs: dict[str, Spec[Any]] = {}

    def __repr__(self) -> str:
        return f"<template {self.name}>"

    def _put(self, node: types_pb2.FlowNode, specs: Sequence[Spec[Any]]) -> None:
        node.template.name, node.template.parameters_json = (
            self.name,
            checked.encode_untyped(self.params)[0].decode(),
        )


class AnyOf:
    """A condition that is met if one of the given conditions is.

    They are checked in order, until one is met.
    """

    def __init__(self, first: Condition | Bound, *others: Condition | Bound) -> None:
        self.conditions = (first, *others)


class StepConditions(TypedDict, total=False):
    """Options that decide whether and when a step runs.

    Attributes:
        depends_on: The steps that must finish first, in addition to those whose results the step
            uses.
        run_if: "succeeded" (the default) runs the step if no dependency failed, "failed" runs it if
            at least one did, and "finished" runs it in both cases.
        when: Skip the step unless this condition is met, such as `check.result["ok"].is_in(True)`.
            The conditions in a list must all be met, and are checked in order. With
            `AnyOf(first, second)`, one is enough.
        optional: Keep a failure of this step from failing the flow and from skipping its
            dependents.
    """

    depends_on: Sequence[Step | str]
    run_if: RunIf
    when: Condition | Bound | list[Condition | Bound] | AnyOf
    optional: bool


class StepOptions(StepConditions, SpecOptions, total=False):
    """Options of a step that runs a job. They include those of `StepConditions` and `SpecOptions`.

    Attributes:
        for_each: Run the job once per item of this list or reference. The step's result is the list
            of their results.
        parallelism: Maximum number of items to run at a time. By default, there is no limit.
        max_failures: How many items can fail without failing the step, whose result then omits
            them. One more failure skips the items that have not started. By default, every item
            runs and any failure fails the step.
    """

    for_each: Reference | Sequence[Any]
    parallelism: int
    max_failures: int


class Graph:
    """A flow of steps. Pass it to `Anvil.add_flow`, `Anvil.schedule` or `Anvil.store_template`.

    The flow's result is a dictionary with the result of each completed step that no completed step
    depends on, unless you call `set_result`.

    Args:
        name: The job name under which the flow is listed.
        idempotency_key: Adding the same graph again with this key returns the existing flow.
        match_key_only: Return the flow that has this key even if its steps differ.
        labels: Labels for the flow's root job.
        timeout: Cancel the steps and fail the flow if they have not finished within this time.
            Clean-up still runs.
        finally_timeout: The time limit of the clean-up steps. Defaults to one hour.
    """

    def __init__(
        self,
        name: str = "flow",
        *,
        idempotency_key: str | None = None,
        match_key_only: bool = False,
        labels: Mapping[str, str] | None = None,
        timeout: Duration | None = None,
        finally_timeout: Duration | None = None,
    ) -> None:
        self.name = name
        self._root = types_pb2.JobSpec()
        options.apply(
            self._root,
            {
                "idempotency_key": idempotency_key,
                "match_key_only": match_key_only,
                "labels": labels,
            },
        )
        self._steps: dict[str, types_pb2.Step] = {}
        self._specs: dict[str, Spec[Any]] = {}
        self._cleanups: set[str] = set()
        self._result_json = ""
        self._timeouts_ms = _limit_ms(timeout), _limit_ms(finally_timeout)

    def __repr__(self) -> str:
        return f"<graph {self.name}: {', '.join(self._steps)}>"

    def step(
        self,
        name: str,
        job: JobRef[Any, Any] | Spec[Any] | Template,
        args: Any = None,
        **options: Unpack[StepOptions],
    ) -> Step:
        """Add a step that runs a job or a template.

        Args:
            name: A unique name of up to 63 letters, digits, underscores and hyphens.
            job: The job's definition, a spec that already has its payload and options, or a
                `Template`.
            args: The payload. References can appear anywhere in dictionaries, lists, dataclasses
                and structs. The payload of a step with `for_each` defaults to the item.
            **options: When the step runs, and the options of its job. See `StepOptions`.

        Raises:
            PayloadInvalid: The payload cannot be encoded.
            TypeError: An option is unknown or has the wrong type.
            ValueError: The name is already used, or an option has an invalid value.
        """
        remaining: dict[str, Any] = dict(options)
        message = self._new_step(name, remaining)
        for_each = remaining.pop("for_each", None)
        if for_each is not None:
            for_each_json, _has_references = references.encode(for_each)
            message.for_each_json = for_each_json.decode()
            if args is None and isinstance(job, JobRef):
                args = item
        message.parallelism = remaining.pop("parallelism", 0)
        max_failures = remaining.pop("max_failures", None)
        if max_failures is not None:
            message.max_failures = max_failures
        # The step's own options have been removed, so the remaining ones are for its job.
        if isinstance(job, Template):
            if args is not None or remaining:
                raise TypeError(
                    "a template step has no payload or job options. "
                    "Pass the parameters to Template instead."
                )
            parameters_json, _has_references = references.encode(job.params)
            message.template.name = job.name
            message.template.parameters_json = parameters_json.decode()
        else:
            self._specs[name] = _to_spec(job, args, remaining)
        self._steps[name] = message
        return Step(name)

    def finally_step(
        self,
        name: str,
        job: JobRef[Any, Any] | Spec[Any] | Template,
        args: Any = None,
        **options: Unpack[StepOptions],
    ) -> Step:
        """Add a clean-up step, which runs after all others.

        It runs even if they fail, time out or are cancelled.

        Args:
            name: A name that is unique among all of the graph's steps.
            job: The same as for `step`.
            args: The payload. It can also use `flow_state`, `flow_error` and `flow_errors`.
            **options: The same as for `step`, except that `run_if` considers only other clean-up
                steps.
        """
        step = self.step(name, job, args, **options)
        self._cleanups.add(name)
        return step

    def signal(
        self, name: str, *, timeout: Duration | None = None, **options: Unpack[StepConditions]
    ) -> Step:
        """Add a step that waits for the flow's signal with this name, such as an approval.

        Send the signal with `FlowHandle.signal` or `anvilmq flow approve`. Its value becomes the
        step's result.

        Args:
            name: The name of the step and of its signal.
            timeout: The step fails if no signal arrives within this time of its start. By default,
                there is no limit.
            **options: When the step starts. See `StepConditions`.
        """
        remaining: dict[str, Any] = dict(options)
        message = self._new_step(name, remaining)
        if remaining:
            raise TypeError(f"unknown option {next(iter(remaining))!r} for a signal step")
        message.signal.CopyFrom(types_pb2.StepSignal(timeout_ms=_limit_ms(timeout)))
        self._steps[name] = message
        return Step(name)

    def set_result(self, value: Any) -> None:
        """Choose the result of the flow, or of the step that runs this graph as a template.

        Args:
            value: A value that can contain references, such as `{"rows": count.result}`. If one
                cannot be resolved, the flow still completes, and reading its result fails.

        Raises:
            PayloadInvalid: The value cannot be encoded.
        """
        self._result_json = references.encode(value)[0].decode()

    def _new_step(self, name: str, options: dict[str, Any]) -> types_pb2.Step:
        """Build a step from the `StepConditions` in `options`, which are removed."""
        if name in self._steps:
            raise ValueError(f"the graph already has a step named {name!r}")
        depends_on, run_if = options.pop("depends_on", ()), options.pop("run_if", "succeeded")
        if isinstance(depends_on, str | Step):
            raise TypeError("depends_on: must be a list of steps or step names")
        if run_if not in _RUN_IF:
            raise ValueError(f"run_if: must be one of {', '.join(_RUN_IF)}, got {run_if!r}")
        message = types_pb2.Step(
            name=name,
            depends_on=[step.name if isinstance(step, Step) else step for step in depends_on],
            run_if=_RUN_IF[run_if],
            optional=options.pop("optional", False),
        )
        if isinstance(when := options.pop("when", None), list) and when:
            message.when.all.extend(map(_to_condition, when))
        elif isinstance(when, AnyOf):
            message.when.any.extend(map(_to_condition, when.conditions))
        elif when is not None:
            message.when.CopyFrom(_to_condition(when))
        return message

    def _put(self, node: types_pb2.FlowNode, specs: Sequence[Spec[Any]]) -> None:
        """Fill in the root of a request. `specs` are those in `_specs`, after middleware has added
        its headers.
        """
        node.graph.name, node.graph.idempotency_key = self.name, self._root.idempotency_key
        node.graph.match_key_only = self._root.match_key_only
        node.graph.labels.update(self._root.labels)
        node.graph.timeout_ms, node.graph.finally_timeout_ms = self._timeouts_ms
        node.graph.result_json = self._result_json
        jobs = dict(zip(self._specs, specs, strict=True))
        for name, message in self._steps.items():
            step = (node.graph.finally_steps if name in self._cleanups else node.graph.steps).add()
            step.CopyFrom(message)
            if name in jobs:
                step.job.MergeFromString(jobs[name].job.spec)
                step.job.data = jobs[name].job.data


def _to_condition(when: object) -> types_pb2.StepCondition:
    if not isinstance(when, Condition | Bound):
        raise TypeError(
            "when: must be a condition, such as step.result['ok'].is_in(True), or a list of conditions"
        )
    message = types_pb2.StepCondition(value_json=references.encode(when.value)[0].decode())
    if isinstance(when, Condition):
        values = message.not_in_json if when.negated else message.in_json
        values.extend(checked.encode_untyped(option)[0].decode() for option in when.options)
    elif when.is_upper:
        message.less_than_json = references.encode(when.limit)[0].decode()
    else:
        message.greater_than_json = references.encode(when.limit)[0].decode()
    return message


def _limit_ms(timeout: Duration | None) -> int:
    return 0 if timeout is None else max(1, durations.parse_ms(timeout))


def _to_spec(job: JobRef[Any, Any] | Spec[Any], args: Any, options: dict[str, Any]) -> Spec[Any]:
    """Return a spec whose payload is in the syntax of steps."""
    if isinstance(job, Spec):
        if args is not None or options:
            raise TypeError(
                "a spec already has its payload and job options. Pass the job's definition instead."
            )
        spec = job
    elif not isinstance(job, JobRef):
        raise TypeError(f"a step needs a job definition or a spec, got {type(job).__name__}")
    else:
        data, has_references = (b"", False) if isinstance(args, bytes) else references.encode(args)
        if has_references:
            return job._spec_with_references(data, options)  # noqa: SLF001
        spec = job.spec(args, **options)
    if spec.children or spec.on_failure is not None:
        raise TypeError(
            "a step cannot have children or on_failure. Use depends_on and optional instead."
        )
    if b"$(" not in spec.job.data or spec.wire.content_type not in ("", _codec.JSON):
        return spec
    return msgspec.structs.replace(
        spec, job=EncodedJob(spec.job.spec, references.escape(spec.job.data))
    )


type Shape = "Step | list[Shape]"
"""The steps whose results make up the result of a `Pipeline`, in the same nesting."""


class Pipeline(msgspec.Struct, frozen=True):
    """Jobs that run one after another or at the same time.

    Create one with `chain` or `parallel`.
    """

    members: tuple[Member, ...]
    is_parallel: bool
    name: str = "flow"
    idempotency_key: str | None = None

    def _to_graph(self) -> tuple[Graph, Shape]:
        graph = Graph(self.name, idempotency_key=self.idempotency_key)
        return graph, _add_member(graph, self, None, [])[0]


Member = JobRef[Any, Any] | Spec[Any] | Pipeline


def chain(*members: Member, name: str = "chain", idempotency_key: str | None = None) -> Pipeline:
    """Run jobs one after another, passing each result to the next job as its payload.

    The flow's result is that of the last job. If a job fails, the following ones are skipped and
    the flow fails.

    Args:
        *members: Job definitions, which receive the previous result, and specs, which keep their
            own payload. A member can also be another `chain` or `parallel`.
        name: The job name under which the flow is listed.
        idempotency_key: Adding the same chain again with this key returns the existing flow.
    """
    if not members:
        raise ValueError("chain needs at least one job")
    return Pipeline(members, False, name, idempotency_key)


def parallel(
    *members: Member, name: str = "parallel", idempotency_key: str | None = None
) -> Pipeline:
    """Run jobs at the same time. The result is the list of their results, in order.

    Args:
        *members: The same as for `chain`. In a chain, each job definition receives the previous
            result.
        name: The job name under which the flow is listed.
        idempotency_key: Adding the same jobs again with this key returns the existing flow.
    """
    return Pipeline(members, True, name, idempotency_key)


def _add_member(
    graph: Graph, member: Member, previous: Shape | None, after: list[Step]
) -> tuple[Shape, list[Step]]:
    """Add a member's steps after the given ones. Return the shape of its result, and the steps that
    finish it.
    """
    if isinstance(member, Pipeline) and member.is_parallel:
        added = [_add_member(graph, branch, previous, after) for branch in member.members]
        return [shape for shape, _ in added], [step for _, last in added for step in last] or after
    if isinstance(member, Pipeline):
        for link in member.members:
            previous, after = _add_member(graph, link, previous, after)
        assert previous is not None
        return previous, after
    if not isinstance(member, JobRef | Spec):
        raise TypeError(
            f"chain and parallel need job definitions or specs, got {type(member).__name__}"
        )
    job_name = member.ref.name if isinstance(member, Spec) else member.name
    name = f"{len(graph._steps) + 1}-{re.sub(r'[^A-Za-z0-9_-]', '_', job_name)[:50]}"  # noqa: SLF001
    args = None if previous is None or isinstance(member, Spec) else _results(previous)
    step = graph.step(name, member, args, depends_on=after)
    return step, [step]


def _results(shape: Shape) -> Any:
    return shape.result if isinstance(shape, Step) else [_results(part) for part in shape]
