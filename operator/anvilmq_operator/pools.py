"""Immutable models of a WorkerPool, and the configuration that the operator passes to its runners."""

from __future__ import annotations

import base64
import gzip
from typing import Any, Final

import msgspec

from anvilmq_operator.model import GROUP, SecretName

POOL_LABEL: Final = f"{GROUP}/pool"
"""Label that holds the pool's name, on every object that belongs to it."""


class HeadersFrom(msgspec.Struct, frozen=True, rename="camel"):
    """A Secret whose keys are request headers."""

    secret_name: str


class Http(msgspec.Struct, frozen=True, rename="camel"):
    """The request of an HTTP handler."""

    url: str
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    headers_from: HeadersFrom | None = None


class Handler(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A handler that needs no SDK. Exactly one of `pod` and `http` is set."""

    name: str
    pod: dict[str, Any] | None = None
    http: Http | None = None
    max_attempts: int | None = None
    attempt_timeout_seconds: int | None = None
    permanent_exit_codes: tuple[int, ...] = ()
    start_timeout_seconds: int = 300
    ttl_seconds_after_finished: int = 600


class Replicas(msgspec.Struct, frozen=True, rename="camel"):
    """Limits for scaling."""

    min: int = 1
    max: int = 0
    scale_down_seconds: int = 300

    def clamp(self, count: int) -> int:
        """Return the closest number of replicas that is within the limits."""
        return max(self.min, min(count, self.max or 1))


class PoolSpec(msgspec.Struct, frozen=True, rename="camel"):
    """A WorkerPool's spec."""

    queues: tuple[str, ...]
    image: str = ""
    image_pull_policy: str = ""
    image_pull_secrets: list[SecretName] | None = None
    app: str = ""
    command: tuple[str, ...] = ()
    handlers: tuple[Handler, ...] = ()
    concurrency: int = 8
    replicas: Replicas = Replicas()
    grace_seconds: int = 3_600
    token_secret_name: str = ""
    env: tuple[dict[str, Any], ...] = ()
    resources: dict[str, Any] | None = None
    pod_template: dict[str, Any] = msgspec.field(default_factory=dict)

    @property
    def runs_pods(self) -> bool:
        """Whether the pool has a pod handler."""
        return any(handler.pod is not None for handler in self.handlers)


class Pool(msgspec.Struct, frozen=True):
    """Identifies a WorkerPool."""

    namespace: str
    name: str
    uid: str

    @property
    def worker_name(self) -> str:
        """The name under which the broker lists the pool's workers."""
        return f"workerpool/{self.name}"


class RunnerConfig(msgspec.Struct, frozen=True):
    """Everything that a runner needs to know about its pool."""

    pool: Pool
    queues: tuple[str, ...]
    concurrency: int
    handlers: tuple[Handler, ...]

    def encode(self) -> str:
        """Serialize the configuration. It is compressed, so that hundreds of pod templates fit in an annotation."""
        return base64.b64encode(gzip.compress(msgspec.json.encode(self, order="deterministic"), mtime=0)).decode()

    @classmethod
    def decode(cls, text: str) -> RunnerConfig:
        """Reverse `encode`."""
        return msgspec.json.decode(gzip.decompress(base64.b64decode(text)), type=cls)
