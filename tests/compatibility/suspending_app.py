"""A durable handler that uses only the API of b93a2b5. Run as a program, it suspends one job at each of its waits."""

import asyncio
import sys

from anvilmq import Anvil, Job, fixed


def define(url, effects):
    app = Anvil(url)

    @app.job(queue="q")
    async def label(job: Job, order: str) -> str:
        effects.append(f"label {order}")
        return f"label-{order}"

    @app.job(queue="q", backoff=fixed("1h"))
    async def fulfil(job: Job, order: str) -> list:
        def effect(name):
            if name == "ship" and order == "retrying" and job.attempt == 1:
                raise ConnectionError("the carrier is down")
            effects.append(f"{name} {order}")
            return name

        async def pay(name):
            return [await job.step(f"{part}-{name}", effect, f"{part}-{name}") for part in ("hold", "charge")]

        paid = await asyncio.gather(pay("a"), pay("b"))
        missed = await job.wait_for_signal("missed", timeout="1ms")
        early = await job.wait_for_signal("early", str)
        printed, _ = await asyncio.gather(
            job.call("label", label.spec(order, delay="1h" if order == "calling" else None)),
            job.sleep("nap", "1h" if order == "sleeping" else "1ms"),
        )
        carrier = await job.wait_for_signal("picked-up", str)
        return [paid, missed, early, printed, carrier, await job.step("ship", effect, "ship")]

    return app, fulfil


async def main(url):
    app, fulfil = define(url, effects := [])
    async with app, app.worker():
        for order, awaited in {
            "calling": "label",
            "sleeping": "nap",
            "awaiting": "picked-up",
            "retrying": None,
        }.items():
            handle = await fulfil.add(order, idempotency_key=order)
            await handle.signal("early", "sent early")
            if order != "awaiting":
                await handle.signal("picked-up", "DHL")
            while not await has_stopped(handle, awaited, is_labelled=order == "calling" or f"label {order}" in effects):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    print("\n".join(effects))


async def has_stopped(handle, awaited, *, is_labelled):
    why = await handle.why()
    if why is None or not is_labelled:
        return False
    return [wait.name for wait in why.checkpoints] == [awaited] if awaited else why.reason == "delay"


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
