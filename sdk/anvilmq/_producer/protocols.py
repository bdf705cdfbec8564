"""Structural types that let lower layers refer to an app or a job definition without importing
it.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from anvilmq._codec import Codec
from anvilmq._codec.checked import CheckedEncoder
from anvilmq._producer.client import Client
from anvilmq._producer.enqueue import EnqueueMiddleware
from anvilmq_proto.v1 import types_pb2


class App(Protocol):
    """The connection, codec and middleware of an `Anvil`."""

    codec: Codec | None
    strict_payloads: bool

    @property
    def client(self) -> Client: ...

    @property
    def middleware(self) -> Sequence[EnqueueMiddleware]: ...

    def _ref_of(self, job: types_pb2.Job) -> JobType[Any]: ...


class JobType[R](Protocol):
    """The attributes of a `JobRef` that a `Handle` needs."""

    app: App
    queue: str
    name: str
    payload_encoder: CheckedEncoder
    result_encoder: CheckedEncoder

    @property
    def payload_type(self) -> type[Any]: ...

    @property
    def result_type(self) -> type[R]: ...


class RunnableJob(JobType[Any], Protocol):
    """The part of a `JobDef` that workers use."""

    fn: Callable[[Any, Any], Any]
    is_async: bool
    no_retry_on: tuple[type[BaseException], ...]
    retry_on: tuple[type[BaseException], ...] | None
    ignore_result: bool
    strict: bool
    on_final_failure: Callable[[Any, Any, BaseException], object] | None
    options: dict[str, Any]
