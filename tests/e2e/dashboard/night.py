"""A browser, a broker with a manual clock, and a handler that records what it runs."""

import json

from playwright.async_api import expect

from anvilmq.management import tick_history
from anvilmq_broker.gateway.methods import METHODS
from anvilmq_proto.v1.scheduler_service_pb2 import SchedulerSpec
from tests.support import graphs
from tests.support.sample_shop import spec
from tests.unit.dashboard.forms import settle

DAY_MS = 86_400_000
HOUR_MS = 3_600_000
CHANGED = "This has changed since"


class Night:
    """It starts at 09:42 in Berlin on 24 December 2030, and every job is in the queue `mail`.

    Attributes:
        ledger: The name of each job whose handler has succeeded, with its date or text.
        posted: The paths to which the browser has posted.
    """

    def __init__(self, site, page):
        self.site = site
        self.page = page
        self.ledger = []
        self.posted = set()
        page.on("request", self._record_post)

    def _record_post(self, request):
        if request.method == "POST":
            self.posted.add("/" + request.url.removeprefix(self.site.url).partition("?")[0])

    async def sign_in(self, user="admin"):
        form = {"token": f"{user}-token"}
        headers = {"origin": self.site.url.rstrip("/")}
        await self.page.request.post("/login", form=form, headers=headers, max_redirects=0)

    async def open(self, path, *buttons):
        """Load a page, stop its live updates, and click buttons. Then let time pass."""
        await self.page.goto(path)
        await self.page.locator("#live").dispatch_event("click")
        await self.press(*buttons)
        await self.advance(1)

    async def select(self, path, button):
        await self.open(path)
        for box in await self.page.get_by_role("checkbox").all():
            await box.check()
        await self.press(button)
        await self.advance(1)

    async def press(self, *buttons):
        """Click each button, in the dialog if one is open, and wait for its action to end."""
        for name in buttons:
            dialog = self.page.locator("dialog[open]")
            scope = dialog if await dialog.count() else self.page
            async with self.page.expect_response(lambda answer: answer.request.method == "POST"):
                await scope.get_by_role("button", name=name, exact=True).first.click()
            await expect(
                self.page.locator("[aria-busy], dialog[open] [data-continue]")
            ).to_have_count(0)

    async def fill(self, label, text):
        await self.page.locator("dialog").get_by_label(label).first.fill(text)

    async def dialog_says(self, *texts):
        for text in texts:
            await expect(self.page.locator("dialog[open]")).to_contain_text(text)

    async def toast_says(self, text):
        await expect(self.page.locator("#toast")).to_contain_text(text)

    async def advance(self, by_ms):
        await self.site.engine.advance(by_ms)

    async def call(self, rpc, **fields):
        """Call the broker as a colleague does."""
        path = next(path for path in METHODS if path.endswith(f"/{rpc}"))
        name = "".join(f"_{letter.lower()}" if letter.isupper() else letter for letter in rpc)
        return await getattr(self.site.admin, name[1:])(METHODS[path].request(**fields))

    async def add(self, name, **fields):
        return await self.site.add("mail", name, **fields)

    async def add_failed(self, name, **fields):
        job_id = await self.add(name, **fields)
        await self.work(failing=[name])
        return job_id

    async def work(self, failing=(), queue="mail"):
        """Run jobs until none is left, and return the ledger. Jobs named in `failing` fail."""
        await self.advance(3_000)
        while jobs := await self.site.claim(queue, 50):
            for job in jobs:
                data = json.loads(job.data or "null")
                if job.name == "bill":
                    data = (
                        tick_history.local_time(job.tick_at_ms, "Europe/Berlin").date().isoformat()
                    )
                entry = f"{job.name} {data}" if isinstance(data, str) else job.name
                if job.name in failing:
                    error = {"type": "Error", "message": "it is down"}
                    await settle(self.site, job, "FAIL", error=error, non_retryable=True)
                else:
                    self.ledger.append(entry)
                    await settle(self.site, job, "COMPLETE")
            await self.advance(3_000)
        return self.ledger

    async def names(self):
        """Return the names of the stored jobs, oldest first."""
        return [job.name for job in (await self.call("ListJobs", oldest_first=True)).jobs]

    async def halt(self, group):
        """Let a group's deposit fail before its withdrawal, and return the deposit's ID."""
        config = {"on_group_failure": "GROUP_FAILURE_POLICY_HALT"}
        await self.call("UpdateQueue", queue="mail", config=config)
        job_id = await self.add_failed(f"deposit-{group}", group_id=group)
        await self.add(f"withdraw-{group}", group_id=group)
        return job_id

    async def add_graph(self, *steps, **options):
        root = graphs.root(*steps, **options)
        return (await self.call("AddFlow", root=root)).flow_id

    async def step_id(self, flow_id, name):
        jobs = (await self.call("ListJobs", filter={"flow_id": flow_id, "name": name})).jobs
        return jobs[0].job_id

    async def schedule(self, *, as_flow=False, cron="0 2 * * *", **fields):
        """Define `billing`, which runs `bill`, or else `extract` and `publish`, with its date."""
        definition = SchedulerSpec(schedule={"cron": cron, "time_zone": "Europe/Berlin"}, **fields)
        if as_flow:
            steps = [
                step("extract", data="$(run.date)"),
                step("publish", "extract", data="$(run.date)"),
            ]
            await self.site.store_template("billing", graphs.root(*steps))
            definition.flow.template = "billing"
        else:
            definition.job.CopyFrom(spec("mail", "bill"))
        await self.call("UpsertScheduler", scheduler={"name": "billing", "spec": definition})

    async def next_day(self, failing=()):
        """Run the next night's tick, and return the ID of its run."""
        await self.advance(DAY_MS)
        await self.work(failing)
        return (await self.call("ListTicks", name="billing")).ticks[0].run_id

    async def backfill_latest(self):
        """Complete the latest tick with a new run."""
        tick = (await self.call("ListTicks", name="billing")).ticks[0]
        await self.call("TriggerScheduler", name="billing", tick_at_ms=tick.at_ms)
        await self.work()


def step(name, *depends_on, **options):
    return graphs.step(name, *depends_on, job={"queue": "mail"}, **options)
