"""A small shop with a producer, a worker, ordered groups, a schedule and two kinds of flow. Start
it with `make run`.
"""

import asyncio
import itertools

import msgspec

from anvilmq import Anvil, Graph, Job, fixed

app = Anvil()  # Connects on first use to ANVILMQ_URL, or to localhost:50051 by default.


class Order(msgspec.Struct):
    """The job payload, which is sent as JSON."""

    number: int
    item: str
    quantity: int = 1


@app.job(queue="orders", max_attempts=3, backoff=fixed("500ms"))
async def pack(job: Job, order: Order) -> str:
    """Pack an order. Every seventh order fails once, to demonstrate retries."""
    if order.number % 7 == 0 and job.attempt == 1:
        print(f"order {order.number}: the box was too small, trying again")
        raise RuntimeError("the box was too small")
    print(f"order {order.number}: packed {order.quantity} × {order.item} (attempt {job.attempt})")
    return f"box-{order.number}"


@app.job(queue="mail")
def thank(_job: Job, order: Order) -> None:
    """Send an email. Sync handlers run in a thread, so they can block."""
    print(f"order {order.number}: sent a thank-you mail, two seconds after the order")


@app.job(queue="mail")
async def tally(job: Job, _args: None) -> None:
    """Print the scheduled time. The broker creates this job every five seconds."""
    print(f"scheduler {job.scheduler}: run for {job.tick_at:%H:%M:%S}")


@app.job(queue="orders")
async def ship(job: Job, number: int) -> None:
    """Ship the boxes once all child jobs in the flow have packed them."""
    boxes = [box.result() for box in (await job.children(str)).values()]
    print(f"shipment {number}: {', '.join(boxes)} shipped")


@app.job(queue="orders")
async def bill(job: Job, step: str) -> None:
    """Run one billing step. The first is slow, but the others wait for it because they are in the
    same group.
    """
    await asyncio.sleep(0.3 if step == "authorized" else 0)
    print(f"group {job.group_id}: {step}")


@app.job(queue="orders")
async def find_low_stock(_job: Job, _args: None) -> list[str]:
    """Start the restocking graph. Its result is the list of items for the next step."""
    return ["anvil", "hammer"]


@app.job(queue="orders")
async def get_quote(_job: Job, product: str) -> int:
    """Return the price of one item."""
    return 10 * len(product)


@app.job(queue="mail")
async def reorder(_job: Job, prices: list[int]) -> None:
    """Run once all quotes have arrived, with their results as the payload."""
    print(f"graph restock: ordered {len(prices)} products for {sum(prices)} euros")


def restock() -> Graph:
    """Build a graph whose second step runs once for each result of the first, with that result as
    its payload.
    """
    graph = Graph("restock")
    products = graph.step("find", find_low_stock)
    quotes = graph.step("quote", get_quote, for_each=products.result)
    graph.step("reorder", reorder, quotes.result)
    return graph


async def produce() -> None:
    """Add two orders per second. The idempotency key makes it safe to add an order twice."""
    goods = itertools.cycle(["anvil", "hammer", "pair of tongs"])
    for number in itertools.count(1):
        order = Order(number, next(goods), quantity=1 + number % 3)
        await pack.add(order, idempotency_key=f"order-{number}")
        await thank.add(order, delay="2s")
        if number % 6 == 1:
            steps = ("authorized", "charged", "invoiced")
            await app.add_bulk(
                bill.spec(step, group_id=f"customer-{n}") for n in (1, 2) for step in steps
            )
        if number % 6 == 3:
            await app.add_flow(restock())
        if number % 6 == 0:
            parts = {
                part: pack.spec(Order(number * 100 + index, part))
                for index, part in enumerate(["anvil", "stand"])
            }
            await app.add_flow(
                ship.spec(number, children=parts, idempotency_key=f"shipment-{number}")
            )
        await asyncio.sleep(0.5)


async def main() -> None:
    """Run the producer and the worker together. In production they are usually separate
    processes.
    """
    async with app, app.worker(queues=["orders", "mail"], concurrency=8):
        await app.schedule("tally", tally.spec(None), every="5s")
        await produce()


if __name__ == "__main__":
    from examples import _broker

    _broker.run_with_broker(main)
