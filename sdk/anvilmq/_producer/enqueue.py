"""Runs middleware around a request that adds jobs."""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Literal, Protocol

import msgspec

from anvilmq_proto.v1 import types_pb2

Operation = Literal[
    "add", "add_bulk", "add_flow", "add_flow_bulk", "add_flow_merge", "add_children", "run_template"
]


class Enqueue(msgspec.Struct, eq=False):
    """A request that adds jobs, as passed to `Middleware.enqueue`.

    Attributes:
        operation: The name of the method that was called, without any `_sync` suffix.
        jobs: A copy of each job as a protobuf `JobSpec`, with fields such as `queue`, `name`,
            `labels` and `data`. Only the top job of each tree is listed, but a graph lists the job
            of each step. The list is empty for a template, which the broker expands.
        headers: Headers to add to every job in the request, including descendants. A job's own
            headers take precedence.
        job_ids: The IDs of `jobs`, or of a template's root job, once the broker has responded. A
            step has the ID of its flow, and a rejected item of a bulk add has an empty ID.
    """

    operation: Operation
    jobs: Sequence[types_pb2.JobSpec]
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    job_ids: Sequence[str] = ()

    def add_baggage(self, baggage: str) -> None:
        """Merge comma-separated `key=value` members into the `baggage` header.

        The members that other middleware has added are kept.
        """
        members = filter(None, f"{self.headers.get('baggage', '')},{baggage}".split(","))
        if merged := {member.partition("=")[0]: member for member in members}:
            self.headers["baggage"] = ",".join(merged.values())


class EnqueueMiddleware(Protocol):
    def enqueue(self, call: Enqueue) -> contextlib.AbstractContextManager[object]: ...

    def outbox_poll(self) -> contextlib.AbstractContextManager[object]: ...


@contextlib.contextmanager
def intercept(middleware: Sequence[EnqueueMiddleware], call: Enqueue) -> Iterator[None]:
    """Run the block inside each middleware. Errors cannot be suppressed, because that would hide a
    lost job.
    """
    if not middleware:
        yield
        return
    failure: BaseException | None = None
    with middleware[0].enqueue(call):
        try:
            with intercept(middleware[1:], call):
                yield
        except BaseException as error:
            failure = error
            raise
    if failure is not None:
        raise failure
