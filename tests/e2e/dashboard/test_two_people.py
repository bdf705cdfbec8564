"""Two people handle a night's incident in two browsers, on an empty broker with one real worker."""

import asyncio
import time

import pytest
import pytest_asyncio

from anvilmq import Anvil, Job
from tests.e2e.dashboard.browsing import follow, shows
from tests.e2e.dashboard.conftest import TIMEOUT_MS
from tests.e2e.dashboard.night import CHANGED, DAY_MS, Night
from tests.support.dashboard_site import empty_site

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest_asyncio.fixture(loop_scope="session")
async def site():
    async with empty_site() as site:
        yield site


class Shop:
    """The application. Its handlers fail during an outage, and otherwise write to the ledger."""

    def __init__(self, site):
        self.site = site
        self.app = Anvil(site.settings.address, token="admin-token")
        self.ledger = []
        self.is_down = False
        for name in ("extract", "publish", "send"):
            self.app.job(queue="mail", name=name, max_attempts=1)(self._handler())

    def _handler(self):
        async def handle(job: Job, value: str) -> None:
            if value == "nobody":
                raise RuntimeError('API error: {"error": "invalid_recipient"}')
            if self.is_down and job.name != "extract":
                raise RuntimeError('API error: {"error": "rate_limited"}')
            self.ledger.append(f"{job.name} {value}")

        return handle

    async def finish(self, ledger_size):
        """Let time pass until the ledger has that many entries, and no job is left to run."""
        deadline = time.monotonic() + TIMEOUT_MS / 1_000
        while True:
            await self.site.engine.advance(200)
            counts = (await self.site.queue("mail")).counts
            if len(self.ledger) >= ledger_size and not (counts.waiting or counts.active):
                return
            assert time.monotonic() < deadline, (self.ledger, counts)
            await asyncio.sleep(0.02)


async def add_job(person, data):
    await person.press("Add job…")
    await person.fill("Name", "send")
    await person.fill("Data as JSON", data)
    async with person.page.expect_navigation():
        await person.page.get_by_role("button", name="Add job", exact=True).click()


@pytest.mark.timeout(300)
async def test_nothing_runs_twice_without_a_question(site, page, browser):
    shop = Shop(site)
    async with await browser.new_context(base_url=site.url) as second_browser, shop.app:
        first, second = Night(site, page), Night(site, await second_browser.new_page())
        await first.sign_in()
        await second.sign_in()

        # The queue has a worker, but no job yet.
        async with shop.app.worker():
            await first.open("/workers")
            await shows(page, "main", "Idle")
            await follow(page, "mail")
            await add_job(first, '"ada"')
            await shop.finish(ledger_size=1)
        await first.schedule(as_flow=True)
        await first.advance(DAY_MS)

        async with shop.app.worker():
            shop.is_down = True
            for recipient in ("bob", "nobody", "cy"):
                await first.add("send", data=f'"{recipient}"'.encode())
            await shop.finish(ledger_size=2)
            shop.is_down = False

            # Both find the error, and retry only the jobs that were rate-limited.
            for person in (first, second):
                await person.open("/errors?name=send")
                await follow(person.page, "Count and retry each message")
                row = person.page.locator("tbody tr", has_text="rate_limited")
                await row.get_by_role("button", name="Retry…").click()
                await person.dialog_says("Retry 2 jobs?")
            await first.press("Retry 2 jobs")
            await shop.finish(ledger_size=4)
            await second.press("Retry 2 jobs")
            await second.dialog_says("No job was retried")

            # One wants to start the day afresh, while the other repairs it.
            await second.open("/scheduler?name=billing", "Backfill…")
            await second.fill("From", "2030-12-25T00:00")
            await second.press("Preview")
            await first.open("/scheduler?name=billing", "Repair…", "Show plan", "Repair 1 tick")
            await shop.finish(ledger_size=5)
            await second.press("Start 1 run")
            await second.dialog_says(CHANGED, "This repeats 1 completed tick.")

            # Every other route to that day asks too.
            await second.open("/scheduler?name=billing", "Run now")
            await second.dialog_says("a run for 2030-12-25", "because it is done")
            await second.open("/template?name=billing", "Run…", "Start")
            await second.dialog_says("The run is for 2030-12-25.", "because it is done")
            await shop.finish(ledger_size=5)

    assert sorted(shop.ledger) == [
        "extract 2030-12-25",
        "publish 2030-12-25",
        "send ada",
        "send bob",
        "send cy",
    ]
