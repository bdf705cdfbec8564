"""Custom IDs and strict rate limits through the SDK, the gateway and the engine."""

import pytest

from anvilmq import Anvil, Job, RateLimit, errors, testing

app = Anvil()
queue = app.queue("billing")


@app.job(queue="billing")
async def invoice(job: Job, amount: int) -> str | None:
    return job.custom_id


async def test_custom_id_names_one_job_while_it_is_stored():
    async with testing.env(app):
        first = await invoice.add(1, custom_id="a", retain_completed="forever")
        assert await first.result() == "a"
        again = await invoice.add(2, custom_id="a")
        assert (again.id, again.existing, again.matched_by) == (first.id, True, "custom_id")
        assert [(job.id, job.custom_id) for job in await queue.jobs(custom_id="a")] == [
            (first.id, "a")
        ]
        with pytest.raises(errors.CustomIdInUse):
            await app.add_flow(invoice.spec(3, children={"child": invoice.spec(4, custom_id="a")}))
        with pytest.raises(ValueError, match="custom_id: must not be empty"):
            await invoice.add(5, custom_id="")


@pytest.mark.parametrize("limit", ["2/m", "2/60s, strict", RateLimit(2, "1m", strict=True)])
async def test_rate_limit_holds_jobs_for_the_whole_window(limit):
    async with testing.env(app) as env:
        assert (await queue.update(rate_limit=limit)).settings["rate_limit"].max == 2
        await app.add_bulk([invoice.spec(amount) for amount in range(5)])
        for wait, completed in (("59s", 2), ("2s", 4)):
            await env.advance(wait)
            await env.run_until_idle()
            assert (await queue.info()).counts["completed"] == completed


async def test_indefinite_retention_is_read_back_as_forever():
    async with testing.env(app):
        defaults = {"retain_failed": "forever", "keep_failed": 5}
        assert (await queue.update(defaults=defaults)).settings["defaults"] == defaults
