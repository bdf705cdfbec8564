"""A JobScheduler does not begin to fire while a CronJob with its name is active."""

import pytest

from anvilmq import errors
from tests.unit.operator_.harness import make_scheduler

pytestmark = pytest.mark.usefixtures("admin")

NIGHTLY = ("JobScheduler", "nightly")


def put_cronjob(harness, name="nightly", *, suspend=False):
    harness.api.put("CronJob", {"metadata": {"name": name}, "spec": {"suspend": suspend}})


async def apply(harness, **spec):
    await harness.apply("JobScheduler", make_scheduler(**spec))


async def poll(harness):
    await harness.settle(within_s=harness.ctx.settings.poll_seconds)


@pytest.mark.parametrize("ending", ["suspended", "deleted"])
async def test_new_scheduler_waits_until_its_cronjob_ends(harness, ending):
    put_cronjob(harness)
    await apply(harness)
    await poll(harness)
    assert harness.conditions(*NIGHTLY)["Ready"] == "False/CronJobActive"
    with pytest.raises(errors.NotFound):
        await harness.scheduler("nightly")

    if ending == "suspended":
        put_cronjob(harness, suspend=True)
    else:
        harness.api.drop("CronJob", "nightly")
    await poll(harness)
    assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"


async def test_suspended_scheduler_is_applied_but_its_resumption_waits(harness):
    put_cronjob(harness)
    await apply(harness, suspend=True)
    assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"
    await apply(harness, suspend=False)
    await harness.converge(*NIGHTLY)
    assert harness.conditions(*NIGHTLY)["Ready"] == "False/CronJobActive"
    assert (await harness.scheduler("nightly")).spec.suspended


async def test_active_scheduler_can_be_edited_beside_a_namesake(harness):
    await apply(harness)
    put_cronjob(harness)
    await apply(harness, schedule="0 4 * * *")
    assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"


async def test_cronjob_with_another_name_delays_nothing(harness):
    put_cronjob(harness, "weekly")
    await apply(harness)
    assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"


async def test_operator_that_may_not_read_cronjobs_applies_the_scheduler(harness):
    harness.api.fail(403, kind="CronJob")
    await apply(harness)
    assert harness.conditions(*NIGHTLY)["Ready"] == "True/Applied"
