"""Immutable models of the handlers that need no SDK, and of the pool that runs them."""

from collections.abc import Collection, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_manifests.inline import scheduler_queue
from anvilmq_manifests.resources import API_VERSION, GROUP, WORKER_POOL, Malformed
from anvilmq_manifests.specs import MemoryGrowth, Workspace

POOL_LABEL: Final = f"{GROUP}/pool"
"""Label that holds the pool's name, on every object that belongs to it."""
MANAGED_POOL: Final = "anvilmq-runner"
"""The operator's pool for the inline handlers of a namespace's JobSchedulers and FlowTemplates."""


class SecretSource(msgspec.Struct, frozen=True, rename="camel"):
    """A Secret that has a request's headers or URL."""

    secret_name: str


class Http(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """The request of an HTTP handler."""

    url: str = ""
    headers: dict[str, str] = msgspec.field(default_factory=dict)
    headers_from: SecretSource | None = None
    method: str = "POST"
    retry_statuses: tuple[int, ...] = ()
    url_from: SecretSource | None = None

    @property
    def secrets(self) -> list[str]:
        """The names of the Secrets that a runner must mount."""
        return [source.secret_name for source in (self.headers_from, self.url_from) if source]


class PodHistory(msgspec.Struct, frozen=True, rename="camel"):
    """How many of a handler's finished Jobs to keep, and optionally for how long."""

    succeeded: int = 3
    failed: int = 1
    ttl_seconds: int | None = None


class HandlerOwner(msgspec.Struct, frozen=True):
    """The JobScheduler or FlowTemplate that defines a handler of the managed pool."""

    kind: str
    name: str
    uid: str


class Handler(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """A handler that needs no SDK. Exactly one of `pod` and `http` is set."""

    name: str
    pod: dict[str, Any] | None = None
    http: Http | None = None
    max_attempts: int | None = None
    attempt_timeout_seconds: int | None = None
    permanent_exit_codes: tuple[int, ...] = ()
    start_timeout_seconds: int | None = None
    ttl_seconds_after_finished: int = 600
    queues: tuple[str, ...] = ()
    active_deadline_seconds: int | None = None
    max_disruptions: int = 10
    lost_pod_timeout_seconds: int = 60
    pod_history: PodHistory | None = None
    owner: HandlerOwner | None = None
    result_from: str = ""
    workspace: Workspace | None = None
    allowed_names: dict[str, list[str]] | None = None
    memory_growth: MemoryGrowth | None = None
    has_default_start_timeout: bool = False


class Pool(msgspec.Struct, frozen=True):
    """Identifies a WorkerPool."""

    namespace: str
    name: str
    uid: str

    def is_managed(self, handlers: Collection[Handler]) -> bool:
        """Return whether a runner with these handlers is the operator's own.

        The pool's name is not enough to tell, because a user's pool can have the same name.
        """
        return self.name == MANAGED_POOL and all(handler.owner for handler in handlers)

    @property
    def worker_name(self) -> str:
        """The name under which the broker lists the pool's workers."""
        return f"workerpool/{self.name}"


def pool_owner(name: str, uid: str) -> dict[str, Any]:
    """Build an owner reference to a WorkerPool."""
    return {
        "apiVersion": API_VERSION,
        "kind": WORKER_POOL,
        "name": name,
        "uid": uid,
        "controller": True,
    }


def with_queues(handlers: Sequence[Handler], pool_queues: tuple[str, ...]) -> list[Handler]:
    """Return a pool's handlers, with default queues filled in for those that list none.

    Raises:
        Malformed: A handler names a queue that the pool does not have.
    """
    known = set(pool_queues)
    # When version 0.2 imported CronJobs, it created a pool with one queue per handler, named after
    # the handler. In such a pool, a handler defaults to its own queue. In any other pool, a handler
    # defaults to all of the pool's queues.
    is_import = known == {scheduler_queue(handler.name) for handler in handlers}
    listed = []
    for handler in handlers:
        for queue in handler.queues:
            if queue not in known:
                raise Malformed(
                    f"handler {handler.name}: queue {queue} is not in spec.queues; add it there"
                )
        default = (scheduler_queue(handler.name),) if is_import else pool_queues
        listed.append(replace(handler, queues=handler.queues or default))
    return listed
