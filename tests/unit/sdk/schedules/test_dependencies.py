"""Schedules that wait for each other, from Python."""

import subprocess
import sys
from datetime import UTC, date, datetime
from pathlib import Path

import pytest

from anvilmq import Anvil, Job, errors, testing
from tests.support.rules import rule

pytestmark = rule("6.23")

ROOT = Path(__file__).parents[4]
START = datetime(2030, 3, 18, tzinfo=UTC)

app = Anvil()


@app.job(queue="reports", max_attempts=1)
async def work(job: Job, fails: bool) -> None:
    if fails:
        raise ValueError("no data")


async def fail_a_night(env):
    await app.schedule("import", work.spec(True), cron="0 2 * * *")
    await app.schedule("sales", work.spec(False), cron="0 2 * * *", after=["import"])
    await env.advance("3h")


def test_example_prints_what_the_guide_shows():
    command = [sys.executable, ROOT / "examples/dependencies/failed_night.py"]
    output = subprocess.run(command, capture_output=True, text=True, check=True, timeout=100).stdout
    guide = (ROOT / "docs/howto/chain-schedules.md").read_text()
    shown = guide.partition("```text\n")[2].partition("```")[0]
    # The two reports can run in either order.
    assert output.replace("stock", "sales") == shown.replace("stock", "sales")


async def test_scheduler_and_repair_name_the_wait():
    async with testing.env(app, start=START) as env:
        await fail_a_night(env)
        _, sales = await app.schedules()
        assert sales.after == {"import": "all"}
        assert sales.awaited_input.startswith("the tick of import at 2030-03-18T02:00:00+00:00")
        plan = await app.repair("import", START, dry_run=True)
        assert plan.released == (("sales", datetime(2030, 3, 18, 2, tzinfo=UTC)),)


async def test_backfill_needs_force():
    async with testing.env(app, start=START) as env:
        await fail_a_night(env)
        [planned] = await app.backfill("sales", date(2030, 3, 18), dry_run=True)
        assert "which failed" in planned.awaited_input
        with pytest.raises(errors.FailedPrecondition, match="This run needs the tick of import"):
            await app.backfill("sales", date(2030, 3, 18))
        [run] = await app.backfill("sales", date(2030, 3, 18), force=True)
        assert run.state == "completed"


async def test_mapping_selects_the_latest_tick():
    async with testing.env(app, start=START):
        await app.schedule("sync", work.spec(False), cron="@hourly")
        after = {"sync": "latest"}
        sales = await app.schedule("sales", work.spec(False), cron="@daily", after=after)
        assert sales.after == after


@pytest.mark.parametrize(
    ("after", "message"),
    [("import", "must be a list"), ({"import": "any"}, '"all" or "latest"'), (["sales"], "itself")],
)
async def test_invalid_after_is_rejected(after, message):
    async with testing.env(app, start=START):
        with pytest.raises((TypeError, ValueError, errors.InvalidArgument), match=message):
            await app.schedule("sales", work.spec(False), cron="@daily", after=after)
