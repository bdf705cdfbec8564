"""Maps Celery's broker settings to a shared `Anvil` app."""

import contextvars
import functools
import importlib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Final

import msgspec

from anvilmq._producer.client import Client
from anvilmq._transport import threads
from anvilmq._transport.settings import parse_url
from anvilmq.app import Anvil
from anvilmq.contrib.celery import _internals

SCHEMES: Final = ("anvilmq://", "anvilmqs://")
CREDENTIALS: Final = ("token", "token_file", "ca_file", "client_cert_file", "client_key_file")
OPTIONS: Final = (*CREDENTIALS, "timeout", "lease", "highest_priority_first", "schedulers")
"""The keys of `broker_transport_options` that have an effect."""


def is_anvilmq(url: object) -> bool:
    return isinstance(url, str) and url.startswith(SCHEMES)


def connect(url: str, options: dict[str, Any]) -> Anvil:
    """Return the process's app for a broker. A URL without a host selects `ANVILMQ_URL`."""
    return _app(None if url in SCHEMES else url, *map(options.get, CREDENTIALS))


@functools.cache
def _app(url: str | None, *credentials: Any) -> Anvil:
    if url is not None:
        # Redis's default database. Other numbers would silently share its queues.
        url = url.removesuffix("/0")
        parse_url(url, "broker_url")
    return Anvil(url, **dict(zip(CREDENTIALS, credentials, strict=True)))


def prepare_to_fork(anvil: Anvil) -> None:
    """Switch to grpclib. A worker forks whenever it replaces a process, which is unsafe while
    grpcio's threads run.
    """
    # A process that was forked while the I/O thread imported this module would inherit the import's
    # lock.
    importlib.import_module("anvilmq._transport.fallback")
    settings = msgspec.structs.replace(anvil.client.settings, transport="grpclib")
    if previous := anvil.use_client(Client.over_grpc(settings)):
        previous.close_sync()


def find_celery(url: str) -> Any:
    """Return the Celery app that publishes to a URL. A transport has no reference to its app."""
    apps = _internals.apps()
    return next(
        (app for app in apps if app.configured and app.conf.broker_write_url == url), apps[0]
    )


def blocking[T](call: Callable[[], T]) -> T:
    """Run blocking SDK calls even inside an event loop, where Celery allows them and the SDK does
    not.
    """
    if threads.running_loop():
        # A shared executor would have no threads after a fork.
        with ThreadPoolExecutor(1, "anvilmq-celery") as executor:
            return executor.submit(contextvars.copy_context().run, call).result()
    return call()
