"""Simulates an hour of work, and a year of schedules, then saves each page to build/screenshots and
three to docs/images.

Run it with `make screenshots`. Page names in ARGS, such as "overview", select those pages only.
"""

import asyncio
import math
import random
import sys

from anvilmq._transport.loopback import Loopback
from anvilmq.admin import Admin
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_dashboard import server
from anvilmq_dashboard.web.sessions import Sessions
from anvilmq_proto.v1.worker_service_pb2 import SettleJobsRequest
from tests.e2e.dashboard import layout
from tests.support import chromium, schedule_year
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.sample_shop import Shop

YEAR_PAGES = {
    "calendar": "/scheduler?name=billing",
    "calendar-day": "/scheduler?name=billing&day=2030-12-21",
    "monthly-calendar": "/scheduler?name=close-books",
    "frequent-calendar": "/scheduler?name=sync-stock",
    "scheduler-strips": "/schedulers",
}


async def simulate_hour(shop, engine):
    rng = random.Random(1)
    await shop.schedule("sync-stock", "stock", "*/5 * * * *", owned=True)
    for minute in range(60):
        orders = round(380 + 130 * math.sin(minute / 8) + rng.randrange(90)) if minute < 59 else 10
        failures = rng.randrange(2, 9) if 38 < minute < 46 else int(rng.random() < 0.2)
        wait_ms = rng.randrange(300, 1_600) + 400 * failures
        await shop.add("mail", "send_receipt", orders)
        await engine.advance(wait_ms)
        await shop.work("mail", failures, "SMTPDataError: 451 too many messages, try again later")
        await shop.work("mail", orders - failures)
        if minute and minute % 5 == 0:
            await shop.work(
                "stock",
                error="TimeoutError: the warehouse API did not respond" if minute >= 50 else "",
            )
        if minute == 41:
            await shop.add("thumbnails", "resize", 224)
        if minute < 59:
            await engine.advance(60_000 - wait_ms)


async def simulate_reports(shop, engine):
    rng = random.Random(1)
    await shop.add_report_template()
    for day in range(1, 10):
        await shop.run_template("sales-report", day=f"2030-01-{day:02}")
        while jobs := await shop.claim("reports"):
            [job] = jobs
            await engine.advance(
                24_000 if job.name == "extract" and day > 7 else rng.randrange(3_000, 6_000)
            )
            outcome = "FAIL" if (job.name, day) == ("publish", 4) else "COMPLETE"
            settlement = {
                "job_id": job.job_id,
                "lease_token": job.lease_token,
                "outcome": f"SETTLE_OUTCOME_{outcome}",
            }
            await shop.admin.settle_jobs(SettleJobsRequest(settlements=[settlement]))
        await engine.advance(1_800_000)


async def main(names):
    of_hour = [name for name in names if name not in YEAR_PAGES]
    if of_hour or not names:
        await capture_hour(of_hour)
    if of_year := [name for name in names or YEAR_PAGES if name in YEAR_PAGES]:
        await capture_year(of_year)


async def capture_year(names):
    engine, clock = schedule_year.engine_after(365, frequent="frequent-calendar" in names)
    broker = Inproc(engine, clock=clock, namespace="shop")
    await broker.start()
    await capture_pages(broker, {name: YEAR_PAGES[name] for name in names})


async def capture_hour(names):
    clock = FakeClock()
    engine = InprocEngine(MemoryStore(rng=SeededRandom()), clock, held=True)
    broker = Inproc(engine, clock=clock, namespace="shop")
    await broker.start()
    shop = Shop(Admin(Loopback(broker), timeout_s=60))
    await simulate_reports(shop, engine)
    await simulate_hour(shop, engine)
    paths = await shop.populate() | {"sign-in": "/login", "not-found": "/queue?name=missing"}
    paths["scheduler"] = "/scheduler?name=sync-stock"
    await engine.advance(4_000)
    await capture_pages(broker, {name: paths[name] for name in names or paths})


async def capture_pages(broker, paths):
    sessions = Sessions(lambda _: Loopback(broker), allow_anonymous=True)
    async with (
        server.serve_sessions(server.listen(port=0), sessions) as url,
        chromium.launch() as browser,
    ):
        page = await browser.new_page(base_url=url)
        page.set_default_timeout(120_000)
        for name, path in paths.items():
            await page.goto(path)
            await capture(page, name)
            for number, buttons in enumerate(layout.DIALOGS.get(name, ()), 1):
                await layout.open_dialog(page, path, buttons)
                await capture(page, f"{name}-dialog-{number}")
    await broker.stop()


async def capture(page, name):
    has_dialog = "-dialog-" in name
    for device, size in layout.SCREENS.items():
        await page.set_viewport_size(size)
        if not has_dialog:
            await page.reload()
        for theme in ("dark", "light"):
            await page.emulate_media(color_scheme=theme)
            await page.screenshot(
                path=f"build/screenshots/{name}-{device}-{theme}.png", full_page=not has_dialog
            )
    if name == "overview":
        await page.set_viewport_size(
            {"width": 1280, "height": await page.evaluate("document.body.scrollHeight")}
        )
        await page.screenshot(path="docs/images/dashboard.png")
    if name == "calendar":
        await page.screenshot(path="docs/images/calendar.png")
    if name == "template":
        await page.screenshot(path="docs/images/template.png")
    print(f"Saved build/screenshots/{name}-*.png")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
