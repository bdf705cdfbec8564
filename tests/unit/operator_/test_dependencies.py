"""JobSchedulers that wait for each other, on a real broker."""

from itertools import permutations

import pytest

from anvilmq_operator import model
from anvilmq_operator.plan.notices import notice_subjects
from anvilmq_proto.v1.job_service_pb2 import AddJobRequest
from tests.support.faulty_transport import run_until_idle
from tests.support.rules import rule
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.runs import COMPLETE, resync, work

pytestmark = rule("6.23")

KIND = "JobScheduler"
FAIL = {"outcome": "SETTLE_OUTCOME_FAIL", "non_retryable": True}


async def apply(harness, name, *after, **spec):
    dependencies = [{"scheduler": other} for other in after]
    await harness.apply(KIND, make_scheduler(name, after=dependencies, **spec))


async def reach_next_tick(harness, admin):
    harness.clock.advance(
        (await harness.scheduler("sales")).next_tick_at_ms - harness.clock.wall_ms()
    )
    # A write makes the engine notice the time.
    await admin.add_job(AddJobRequest(job={"queue": "other", "name": "wake"}))
    await run_until_idle()


def notices(harness, name):
    reading = notice_subjects.read(model.resource(KIND, harness.api.get(KIND, name)))
    return [problem.reason for problem in reading.problems]


@pytest.mark.parametrize("order", list(permutations(["import", "sales", "publish"])))
async def test_every_order_is_ready_at_once(harness, admin, order):
    after = {"import": [], "sales": ["import"], "publish": ["sales", "import"]}
    for name in order:
        await apply(harness, name, *after[name])
        assert harness.conditions(KIND, name)["Ready"] == "True/Applied"


@pytest.mark.parametrize("removal", ["edit", "delete"])
async def test_cycle_is_retried_when_the_opposite_dependency_goes(harness, admin, removal):
    await apply(harness, "import")
    await apply(harness, "sales", "import")
    await apply(harness, "import", "sales")
    assert harness.conditions(KIND, "import")["Ready"] == "False/DependencyCycle"
    assert harness.conditions(KIND, "import")["Stalled"].startswith("False")
    assert "import cannot run after sales" in harness.status(KIND, "import")["problem"]
    if removal == "edit":
        await apply(harness, "sales")
    else:
        await harness.remove(KIND, "sales")
    assert harness.conditions(KIND, "import")["Ready"] == "True/Applied"
    assert [one.scheduler for one in (await harness.scheduler("import")).spec.after] == ["sales"]


async def test_status_names_the_awaited_tick_and_stays_ready(harness, admin):
    await apply(harness, "import")
    await apply(harness, "sales", "import", overdueAfterSeconds=3_600)
    await reach_next_tick(harness, admin)
    await work(admin, FAIL)
    await resync(harness)
    problem = harness.status(KIND, "sales")["problem"]
    assert problem.startswith("a tick is waiting for the tick of import at ")
    assert harness.conditions(KIND, "sales")["RunsHealthy"] == "False/AwaitingInput"
    assert notices(harness, "sales") == []

    await reach_next_tick(harness, admin)
    await work(admin, COMPLETE)
    await run_until_idle()
    await work(admin, COMPLETE)
    await resync(harness)
    assert harness.status(KIND, "sales")["lastResult"] == "Succeeded"
    assert harness.status(KIND, "sales")["problem"].endswith(f"; {problem}")
    assert harness.conditions(KIND, "sales")["Ready"] == "True/Applied"
    assert notices(harness, "sales") == ["Overdue"]
