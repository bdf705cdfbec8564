"""The Celery and Dramatiq counterpart of bench.client:
`python -m bench.peers.blocking_client LIBRARY ADDRESS ...`.

Both producer APIs are blocking, so they have one add in flight. Each worker runs tasks in its own
process, which keeps the process counts equal. Celery uses the high prefetch count that its
documentation recommends for short tasks, and Dramatiq uses its default of eight threads. The
project does not depend on either, so they are imported by name.
"""

import os
import sys
import threading
from collections.abc import Callable
from importlib import import_module

import msgspec
from msgspec.structs import astuple

from bench.client import Item, Producer, handled, open_tally, send, time_worker
from bench.messages import MAX_ATTEMPTS, ProducerConfig, WorkerConfig, trace_headers

Client = tuple[Callable[[Item], object], Callable[[], object]]
"""A function that adds a job, and one that runs a worker."""

_lock = threading.Lock()


def handle(producer: int, n: int, due_ns: int, pad: str) -> None:
    with _lock:
        handled.add(Item(producer, n, due_ns, pad))


def use_celery(url: str) -> Client:
    app = import_module("celery").Celery(broker=url)
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=128)
    task = app.task(handle, name="item", autoretry_for=(Exception,), max_retries=MAX_ATTEMPTS - 1)
    return (
        lambda item: task.apply_async(astuple(item), headers=trace_headers()),
        lambda: app.WorkController(
            pool="solo", concurrency=1, without_mingle=True, without_gossip=True
        ).start(),
    )


def use_dramatiq(url: str) -> Client:
    dramatiq, broker = (
        import_module("dramatiq"),
        import_module("dramatiq.brokers.redis").RedisBroker(url=url),
    )
    actor = dramatiq.actor(handle, broker=broker, max_retries=MAX_ATTEMPTS - 1)

    def work() -> None:
        dramatiq.Worker(broker).start()
        threading.Event().wait()

    return lambda item: actor.send_with_options(args=astuple(item), **trace_headers()), work


def report_to_harness() -> None:
    try:
        send(handled.results(time_worker()))
    finally:
        os._exit(0)


def main() -> None:
    library, address, role, config = sys.argv[1:]
    add, work = {"celery": use_celery, "dramatiq": use_dramatiq}[library](f"redis://{address}")
    if role == "producer":
        Producer(msgspec.json.decode(config, type=ProducerConfig)).produce_blocking(add)
        return
    with open_tally(msgspec.json.decode(config, type=WorkerConfig)):
        threading.Thread(target=report_to_harness, daemon=True).start()
        work()


if __name__ == "__main__":
    main()
