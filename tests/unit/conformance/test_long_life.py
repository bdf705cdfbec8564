"""Deleted definitions leave no growing cost. ANVILMQ_TEST_DAYS sets the simulated days."""

import os
from unittest.mock import Mock

import pytest

from anvilmq_broker.store import recovery
from tests.support.graphs import step

DAYS = int(os.environ.get("ANVILMQ_TEST_DAYS", "36"))
HOUR_MS = 3_600_000


async def live_one_day(api, name):
    """Create a preview environment, let its schedules run, and delete it."""
    await api.put_template(name, step("build"), step("test", "build"))
    targets = {
        f"{name}-flow": {"flow": {"template": name, "history": {"completed": 20, "failed": 20}}},
        f"{name}-job": {"job": {"queue": name, "name": "sync"}},
    }
    await api.call("UpdateQueue", queue=name, config={"max_active": 5})
    for scheduler, target in targets.items():
        spec = {"schedule": {"cron": "0 */6 * * *"}, **target}
        await api.call("UpsertScheduler", scheduler={"name": scheduler, "spec": spec})
    for failing in ([], ["test"], [], []):
        await api.engine.advance(6 * HOUR_MS)
        assert await api.work(failing) == ["build", "test"]
        assert await api.work(queue=name) == ["sync"]
    for scheduler in targets:
        await api.call("DeleteScheduler", name=scheduler)
    await api.call("DeleteFlowTemplate", name=name)
    await api.call("ObliterateQueue", queue=name, confirm=name)


async def measure(api):
    """Return the number of job rows, and the number of statements that a start runs.

    Old failures have a limit of their own, in bytes. Each is a run with two steps.
    """
    await api.engine.settle()
    tables, database = api.store.export(), Mock(wraps=api.store.database)
    jobs = len(tables["jobs"]) - 3 * len(tables["old_failures"])
    recovery.recover(database)
    await api.restart()
    return jobs, len(database.method_calls)


@pytest.mark.thorough
@pytest.mark.timeout(120 + DAYS)
async def test_costs_stay_level_while_definitions_are_created_and_deleted_daily(api):
    costs = []
    for day in range(1, DAYS + 1):
        await live_one_day(api, f"preview-{day}")
        if day in (DAYS // 4, DAYS):
            costs.append(await measure(api))
            print(f"day {day}: {costs[-1][0]} job rows, {costs[-1][1]} statements at startup")
    assert min(costs[0]) > 0
    assert costs[1] == pytest.approx(costs[0], rel=0.1)
