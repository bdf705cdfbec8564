"""A durable handler that uses only the API of b93a2b5. `main` suspends one job at each of its
waits.
"""

import asyncio
import inspect
import uuid

from anvilmq import Anvil, Job, fixed


class DeclinedError(Exception):
    pass


def define(url, effects, *, upgraded=False):
    """With `upgraded`, the handler has followed the upgrade steps in the changelog."""
    app = Anvil(url)

    @app.job(queue="q")
    async def label(job: Job, order: str) -> str:
        effects.append(f"label {order}")
        return f"label-{order}"

    # This handler reads an attribute that is not saved, so it needs the changelog's strict=False.
    # That was the default before version 0.11, and version 0.2 lacks the option.
    options = {"strict": False} if "strict" in inspect.signature(Anvil.job).parameters else {}

    @app.job(queue="q", backoff=fixed("1h"), no_retry_on=(DeclinedError,), **options)
    async def fulfil(job: Job, order: str) -> list:
        def effect(name):
            if name == "ship" and order == "retrying" and job.attempt == 1:
                raise ConnectionError("the carrier is down")
            effects.append(f"{name} {order}")
            return name

        async def pay(name):
            return [
                await job.step(f"{part}-{name}", effect, f"{part}-{name}")
                for part in ("hold", "charge")
            ]

        def decline():
            effects.append(f"decline {order}")
            error = DeclinedError("no funds")
            error.code, error.response = 51, object()
            raise error

        key = await job.step("key", (lambda: str(uuid.uuid4())) if upgraded else uuid.uuid4)
        typed = await job.step("typed-key", uuid.uuid4)
        assert [str(key), str(typed)] == await job.step("keys", lambda: [str(key), str(typed)])
        try:
            await job.step("decline", decline)
        except DeclinedError as error:
            job.log(f"declined: {getattr(error, 'response', None)}")
            seen = [error.code, type(key).__name__, type(typed).__name__]
        if upgraded and await job.patched("check"):
            await job.step("check", effect, "check")
        paid = await asyncio.gather(pay("a"), pay("b"))
        missed = await job.wait_for_signal("missed", timeout="1ms")
        early = await job.wait_for_signal("early", str)
        printed, _ = await asyncio.gather(
            job.call("label", label.spec(order, delay="1h" if order == "calling" else None)),
            job.sleep("nap", "1h" if order == "sleeping" else "1ms"),
        )
        carrier = await job.wait_for_signal("picked-up", str)
        return [seen, paid, missed, early, printed, carrier, await job.step("ship", effect, "ship")]

    return app, fulfil


async def main(url):
    app, fulfil = define(url, effects := [])
    async with app, app.worker():
        for order, awaited in {
            "calling": "label",
            "sleeping": "nap",
            "awaiting": "picked-up",
            "retrying": "ship",
        }.items():
            handle = await fulfil.add(order, idempotency_key=order)
            await handle.signal("early", "sent early")
            if order != "awaiting":
                await handle.signal("picked-up", "DHL")
            while not await has_stopped(  # noqa: ASYNC110
                handle, awaited, is_labelled=order == "calling" or f"label {order}" in effects
            ):
                await asyncio.sleep(0.05)
    print("\n".join(effects))


async def has_stopped(handle, awaited, *, is_labelled):
    why = await handle.why()
    if why is None or not is_labelled:
        return False
    return [wait.name for wait in why.checkpoints] == [awaited] or (
        awaited == "ship" and why.reason == "delay"
    )
