"""Flows that are scheduled from Python, and schedules that are no longer declared."""

import pytest

from anvilmq import Anvil, ScheduleInvalid, TemplateNotFound, testing

app = Anvil()
TEXT = {"$(key)": ["$(run.date)", "$$(a)", 'a "$(b)": c']}


@app.job(queue="q")
async def part(job, args):
    return [args, dict(job.labels), job.group_id]


@app.job(queue="q")
async def total(job, args):
    return {key: child.result() for key, child in (await job.children()).items()}


def flow(payload):
    return total.spec(
        None, children={"$(a)": part.spec(payload, labels={"l": "$(l)"}, group_id="$(g)")}
    )


async def test_scheduled_flow_runs_with_its_text_unchanged():
    async with testing.env(app) as env:
        await app.schedule("report", flow(TEXT), every="1h")
        await env.advance("2h")
        assert [job.result for job in await total.jobs()] == [
            {"$(a)": [TEXT, {"l": "$(l)"}, "$(g)"]}
        ] * 2


async def test_invalid_schedule_and_dry_run_leave_the_stored_flow_unchanged():
    async with testing.env(app):
        assert (await app.schedule("report", flow(1), every="1h")).outcome == "created"
        with pytest.raises(ScheduleInvalid):
            await app.schedule("report", flow(2), cron="never")
        await app.schedule("report", flow(3), every="1h", dry_run=True)
        assert (await app.schedule("report", flow(1), every="1h")).outcome == "unchanged"
        assert (await app.schedule("report", flow(4), every="1h")).outcome == "updated"
        assert (await (await app.trigger("report")).result())["$(a)"][0] == 4


async def test_schedule_can_name_a_template():
    async with testing.env(app):
        stored = await app.schedule("report", flow(1), every="1h")
        assert (
            await app.schedule("again", stored.template, every="2h", parameters={})
        ).template == stored.template
        with pytest.raises(TypeError, match="parameters"):
            await app.schedule("single", part.spec(1), every="1h", parameters={"a": 1})


async def test_pruning_removes_undeclared_schedules_and_their_flows():
    async with testing.env(app):
        old = await app.schedule("shop.old", flow(1), every="1h")
        for name in ("shop.new", "other"):
            await app.schedule(name, part.spec(1), every="1h")
        with pytest.raises(TypeError, match="keep must be a list"):
            await app.prune_schedules(prefix="shop.", keep="shop.new")
        assert await app.prune_schedules(prefix="shop.", keep=["shop.new"]) == ["shop.old"]
        assert [scheduler.name for scheduler in await app.schedules()] == ["other", "shop.new"]
        with pytest.raises(TemplateNotFound):
            await app.run_template(old.template)
