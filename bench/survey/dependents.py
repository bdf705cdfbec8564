"""Schedules that wait for others with `after`, through each interface that has them."""

import asyncio
import random
import time
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

from anvilmq import Anvil
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from bench.survey import cli, web
from bench.survey.data import SCHEDULE, Store, open_shop
from bench.survey.meter import Meter
from tests.support.sample_shop import Shop, spec

_RELEASED_INPUT: Final = "orders"
_FAILED_INPUT: Final = "invoices"
_FREQUENT_INPUT: Final = "sensors"
_INPUT_WEIGHTS: Final = {_RELEASED_INPUT: 45, _FAILED_INPUT: 45, SCHEDULE: 8, _FREQUENT_INPUT: 2}
"""A daily report needs one tick of the first two, 24 of the third, and 288 of the last."""
_REPORT_QUEUE: Final = "dependent-reports"
_TIMEOUT_S: Final = 120


def measure(meter: Meter, store: Store) -> None:
    """Add one daily report per 200 jobs, let each wait for an input, and release about half."""
    generator = random.Random(store.seed)
    inputs = [_RELEASED_INPUT, _FREQUENT_INPUT]
    inputs += generator.choices([*_INPUT_WEIGHTS], [*_INPUT_WEIGHTS.values()], k=store.jobs // 200)
    tick = asyncio.run(_add_waiting_reports(meter.broker.url, inputs))

    for line in (
        "schedule list --all",
        f"schedule get {_RELEASED_INPUT}",
        "schedule get report-0",
        "schedule get report-1",
        "schedule history report-0",
        f"schedule repair {_RELEASED_INPUT} --from yesterday --dry-run",
        "schedule backfill report-0 --from 30d --force --dry-run",
    ):
        meter.once(line, partial(cli.run, meter, line))

    with web.connect(meter) as http:
        pages = {
            "dashboard, schedulers": "/schedulers",
            "dashboard, an input": f"/scheduler?name={_RELEASED_INPUT}",
            "dashboard, a waiting scheduler": "/scheduler?name=report-0",
        }
        for name, path in pages.items():
            meter.repeat(name, partial(http.get, path), 3)
        trigger = partial(http.post, "/api/v1/schedulers/report-1/runs")
        meter.repeat("HTTP, run without 288 inputs", trigger, 3)

    app = Anvil(meter.broker.url)
    job = app.ref(_REPORT_QUEUE, "summary").spec({})
    schedule = partial(app.schedule_sync, "summary", job, cron="0 3 1 1 *", after=["report-0"])
    meter.repeat("Python, schedule", schedule, 20)
    meter.repeat("Python, schedules", app.schedules_sync, 3)
    released = inputs.count(_RELEASED_INPUT)
    release = partial(_release, app, tick, released)
    meter.once("release and start, per waiting tick", release, released)
    app.close_sync()


async def _add_waiting_reports(url: str, inputs: list[str]) -> datetime:
    """Add a report for each input, and return the time of the tick that waits."""
    # Every scheduler must exist before its tick, and each takes one commit.
    tick = datetime.now(UTC).replace(microsecond=0) + timedelta(seconds=2 + len(inputs) // 75)
    daily = f"{tick.second} {tick.minute} {tick.hour} * * *"
    async with open_shop(url) as shop:
        await _schedule(shop, _FREQUENT_INPUT, _FREQUENT_INPUT, "*/5 * * * *")
        for name in (_RELEASED_INPUT, _FAILED_INPUT):
            await _schedule(shop, name, name, daily)
        for number, name in enumerate(inputs):
            await _schedule(shop, f"report-{number}", _REPORT_QUEUE, daily, after=name)
        if datetime.now(UTC) >= tick:
            raise TimeoutError("the broker took too long to add the schedulers")
        await asyncio.sleep(tick.timestamp() - time.time())
        async with asyncio.timeout(_TIMEOUT_S):
            for number in range(len(inputs)):
                await _wait_until_waiting(shop, f"report-{number}")
        for name in (_RELEASED_INPUT, _FAILED_INPUT):
            await shop.work(name, error="FileNotFoundError: the export has not arrived")
    return tick


async def _schedule(shop: Shop, name: str, queue: str, cron: str, after: str | None = None) -> None:
    definition = scheduler_api.SchedulerSpec(
        schedule=scheduler_api.Schedule(cron=cron), job=spec(queue, name)
    )
    if after is not None:
        definition.after.add(scheduler=after)
    scheduler = scheduler_api.Scheduler(name=name, spec=definition)
    await shop.admin.upsert_scheduler(scheduler_api.UpsertSchedulerRequest(scheduler=scheduler))


async def _wait_until_waiting(shop: Shop, name: str) -> None:
    request = scheduler_api.GetSchedulerRequest(name=name)
    while True:
        response = await shop.admin.get_scheduler(request)
        if response.scheduler.health.awaited_input:
            return
        await asyncio.sleep(0.1)


def _release(app: Anvil, tick: datetime, count: int) -> None:
    queue = app.queue(_REPORT_QUEUE)
    expected = queue.info_sync().counts["waiting"] + count
    app.mark_ticks_done_sync(_RELEASED_INPUT, tick, tick + timedelta(seconds=1))
    deadline = time.monotonic() + _TIMEOUT_S
    while (waiting := queue.info_sync().counts["waiting"]) < expected:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{expected - waiting} of {count} ticks were not released")
        time.sleep(0.05)
