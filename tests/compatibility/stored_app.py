"""Handlers and Celery tasks whose unfinished jobs are in the recorded data since schema 20."""

import uuid
from pathlib import Path

from celery import Celery

from anvilmq import Anvil, CancelRequested, Job, StepOptions, fixed
from tests.support.waiting import until

celery = Celery("stored", set_as_current=False)


@celery.task(name="append", shared=False)
def append(word):
    with Path("tasks.txt").open("a") as file:
        print(word, file=file)
    return f"after-{word}"


class Declined(Exception):
    def __init__(self, code):
        super().__init__(f"declined with {code}")
        self.code = code


def define(url, effects, *, is_down):
    app = Anvil(url)

    def perform(name):
        effects.append(name)
        if is_down and name in ("charge", "ship"):
            raise Declined(51)
        return name

    @app.job(queue="sagas", backoff=fixed("1h"))
    async def saga(job: Job, kind: str) -> list:
        if kind == "retrying":
            return [await job.step("ship", perform, "ship")]
        await job.compensate_on_cancel(timeout="1d")
        key = await job.step("key", uuid.uuid4)
        try:
            code = await job.step(StepOptions("charge", max_attempts=1), perform, "charge")
        except Declined as error:
            code = error.code
        try:
            first = await job.receive("first", "note", str)
            await job.sleep("nap", "1h")
            return [key.version, code, first, await job.receive("second", "note", str)]
        except CancelRequested:
            await job.step("release", perform, "release")
            await job.sleep("settle", "1h")
            await job.step("refund", perform, "refund")
            raise

    return app, saga


async def suspended_at(handle, name):
    await until(
        handle.info,
        lambda info: info.state == "delayed" and name in [c.name for c in info.checkpoints],
    )


async def write_sagas(url):
    """Leave one job in a step's backoff, one with a saved failure and an unread message, and one
    that compensates.
    """

    app, saga = define(url, [], is_down=True)
    async with app, app.worker():
        retrying, reading, cancelled = [
            await saga.add(kind, idempotency_key=kind)
            for kind in ("retrying", "reading", "cancelled")
        ]
        await suspended_at(retrying, "ship")
        for note in ("one", "two"):
            await app.send(reading.id, "note", note, message_id=note)
        await suspended_at(reading, "nap")
        await suspended_at(cancelled, "first")
        await cancelled.cancel()
        await suspended_at(cancelled, "settle")


def define_orders(url, effects, *, version):
    """Version 2 adds a step behind a patch."""
    app = Anvil(url)

    @app.job(queue="orders", strict=True, max_attempts=4)
    async def order(job: Job, details: dict) -> list:
        await job.step("charge", effects.append, f"charge {details['id']}")
        if version == 2 and await job.patched("fraud-check"):
            await job.step("fraud-check", effects.append, f"check {details['id']}")
        carrier = await job.wait_for_signal("picked-up")
        await job.step("ship", effects.append, f"ship {details['id']}")
        return [details["id"], carrier]

    return app, order


def add_order(order, name):
    return order.add({"id": name, "items": [2, 1]}, idempotency_key=name, priority=3)


async def write_orders(url):
    """Leave one job that took a patch, one that is held after a rollback, and one that waits before
    the patch.
    """

    app, order = define_orders(url, [], version=2)
    async with app, app.worker():
        for name in ("patched", "held"):
            await suspended_at(await add_order(order, name), "picked-up")
    app, order = define_orders(url, [], version=1)
    async with app, app.worker():
        await suspended_at(await add_order(order, "unpatched"), "picked-up")
        held = await add_order(order, "held")
        await held.signal("picked-up", "DHL")
        await until(held.info, lambda info: info.blocked)


def send_tasks():
    celery.set_current()
    append.delay("plain")
    (append.s("chained") | append.s()).delay()
