"""Immutable models of a WorkerPool, and the settings that the operator passes to its runners."""

import base64
import gzip
from collections.abc import Collection
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_operator.model import SecretName
from anvilmq_pods.handlers import Handler, Pool, with_queues

REVISION: Final = "ControllerRevision"
PLACEHOLDER: Final = "/."
"""Part of the name of a handler that never runs, and only keeps its queue in the pool.

That lets the runner run a template's older steps, or reminds the operator to clean up after a
deleted resource or a removed step.
"""


def revision_name(template_uid: str, spec_hash: str) -> str:
    """Return the name of the object that holds the handlers of one revision of a FlowTemplate."""
    return f"anvilmq-{template_uid}-{spec_hash[:32]}"


class Replicas(msgspec.Struct, frozen=True, rename="camel"):
    """Limits for scaling."""

    min: int = 1
    max: int = 0
    scale_down_seconds: int = 300

    @property
    def is_fixed(self) -> bool:
        """Whether the number of replicas does not depend on the demand."""
        return self.min >= max(self.max, 1)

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
    reads_revisions: bool = False
    pod_template: dict[str, Any] = msgspec.field(default_factory=dict)

    @property
    def runs_pods(self) -> bool:
        """Whether the pool has a pod handler."""
        return any(handler.pod is not None for handler in self.handlers)

    @property
    def needs_account(self) -> bool:
        """Whether the pool's runner calls Kubernetes, which a NetworkPolicy may forbid if it only
        sends requests.
        """
        return self.runs_pods or self.reads_revisions

    def bound(self, taken: Collection[str] = ()) -> PoolSpec:
        """Return a copy of the spec in which every handler lists its queues explicitly.

        The `taken` queues, which another runner serves, are removed. So is any handler that is left
        without a queue.

        Raises:
            Malformed: A handler names a queue that the pool does not have.
        """
        if not self.handlers:
            return self
        handlers = [
            replace(handler, queues=tuple(queue for queue in handler.queues if queue not in taken))
            for handler in with_queues(self.handlers, self.queues)
        ]
        queues = tuple(queue for queue in self.queues if queue not in taken)
        return replace(
            self, queues=queues, handlers=tuple(item for item in handlers if item.queues)
        )


class RunnerConfig(msgspec.Struct, frozen=True):
    """Everything that a runner needs to know about its pool."""

    pool: Pool
    queues: tuple[str, ...]
    concurrency: int
    handlers: tuple[Handler, ...]

    def encode(self) -> str:
        """Serialize the configuration. It is compressed, so that hundreds of pod templates fit in
        an annotation.
        """
        serialized = msgspec.json.encode(self, order="deterministic")
        compressed = gzip.compress(serialized, mtime=0)
        return base64.b64encode(compressed).decode()

    @classmethod
    def decode(cls, text: str) -> RunnerConfig:
        """Reverse `encode`."""
        return msgspec.json.decode(gzip.decompress(base64.b64decode(text)), type=cls)
