"""Jobs whose name no handler has, and the aliases that give them one."""

import pytest

from anvilmq import Anvil, Job, errors, testing
from tests.support.rules import rule


def service(**options):
    app = Anvil()

    @app.job(queue="crm", **options)
    async def sync(job: Job, customer: int) -> tuple[str, int]:
        return job.name, job.max_attempts

    return app, sync


@rule("1.7")
@pytest.mark.parametrize("limit", ["5/m,strict", "5/m"])
async def test_old_names_leave_the_whole_quota_to_other_jobs(limit):
    app, sync = service()
    async with testing.env(app) as env:
        await app.queue("crm").update(rate_limit=limit)
        await app.add_bulk([app.ref("crm", "enrich").spec(customer) for customer in range(5)])
        await app.add_bulk([sync.spec(customer) for customer in range(20)])
        await env.advance("6s")
        assert (await app.queue("crm").info()).counts["completed"] == 5


@rule("1.7")
async def test_job_without_a_handler_fails_after_its_starts_and_names_it():
    app, _ = service()
    async with testing.env(app) as env:
        await app.queue("crm").update(rate_limit="1/h,strict")
        handle = await app.ref("crm", "enrich").add(1, max_starts=3)
        await env.advance("11s")
        info = await handle.info()
        assert (info.state, info.finish_reason) == ("failed", "max_starts")
        assert (
            info.finish_message
            == "no handler for 'enrich' was found in 3 starts; add one, or an alias"
        )
        with pytest.raises(errors.JobFailed, match="no handler for 'enrich'"):
            await handle.result()


async def test_alias_runs_old_jobs_with_the_handlers_limits_and_names_no_new_job():
    app, sync = service(aliases=["enrich"], extra_queues=["urgent"], max_attempts=7)
    async with testing.env(app):
        for queue in ("crm", "urgent"):
            old = await app.ref(queue, "enrich").add(1)
            assert await app.handle(old.id).result() == ("enrich", 7)
        assert await (await sync.add(1)).result() == ("sync", 7)


@pytest.mark.parametrize("aliases", ["enrich", [""], [1]])
def test_invalid_aliases_are_rejected(aliases):
    with pytest.raises(ValueError, match="aliases must be a list of job names"):
        service(aliases=aliases)


@pytest.mark.parametrize("options", [{"name": "enrich"}, {"name": "other", "aliases": ["sync"]}])
def test_name_belongs_to_one_handler(options):
    app, _ = service(aliases=["enrich"])
    with pytest.raises(ValueError, match=r"is defined twice.*remove the alias"):
        app.job(queue="crm", **options)(lambda: None)
    assert [job.name for job in app.registry] == ["sync", "enrich"]
