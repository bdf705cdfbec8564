"""The Celery counterpart of bench.client, with the same protocol.

Celery's producer API is blocking, so it has one add in flight. The worker runs tasks in its own process, which keeps
the process counts equal, and uses the high prefetch count that Celery's documentation recommends for short tasks.
"""

from __future__ import annotations

import importlib
import os
import sys
import threading
import time

import msgspec

from bench.client import Item, Producer, cpu_s, handled, open_tally, send
from bench.messages import MAX_ATTEMPTS, WARM_UP, Produced, ProducerConfig, WorkerConfig, trace_headers

address, role, config_json = sys.argv[1:]
# Celery is not a dependency of the project, so the type checker cannot resolve it.
app = importlib.import_module("celery").Celery(broker=f"redis://{address}")
app.conf.update(task_acks_late=True, task_ignore_result=True, worker_prefetch_multiplier=128)


def handle(producer: int, n: int, due_ns: int, pad: str) -> None:
    handled.add(Item(producer, n, due_ns, pad))


task = app.task(handle, name="item", autoretry_for=(Exception,), max_retries=MAX_ATTEMPTS - 1)


def produce(config: ProducerConfig) -> None:
    producer = Producer(config)

    def add(n: int) -> int:
        item = producer.item(n, time.monotonic_ns())
        task.apply_async(msgspec.structs.astuple(item), headers=trace_headers())
        return (time.monotonic_ns() - item.due_ns) // 1_000

    for n in range(8):
        add(WARM_UP + n)
    send("ready")
    input()
    cpu, began = cpu_s(), time.monotonic_ns()
    ack_us = [add(n) for n in range(config.jobs)]
    send(Produced(len(ack_us), began, time.monotonic_ns(), cpu_s() - cpu, ack_us))


def report_to_harness() -> None:
    try:
        send("ready")
        input()
        cpu = cpu_s()
        input()
        send(handled.results(cpu_s() - cpu))
    finally:
        os._exit(0)


if role == "producer":
    produce(msgspec.json.decode(config_json, type=ProducerConfig))
else:
    with open_tally(msgspec.json.decode(config_json, type=WorkerConfig)):
        threading.Thread(target=report_to_harness).start()
        app.WorkController(pool="solo", concurrency=1, without_mingle=True, without_gossip=True).start()
