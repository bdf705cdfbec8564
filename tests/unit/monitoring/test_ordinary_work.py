"""The list tells ordinary waits and handled failures from work that has stopped."""

import pytest

from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support import graphs
from tests.unit.monitoring import cases
from tests.unit.monitoring.scene import running_scene


@pytest.mark.parametrize("cause", [cases.add_job, cases.leave_tick_waiting, cases.block_job])
async def test_strict_gives_a_worker_or_a_pod_five_minutes_to_start(cause, tmp_path):
    async with running_scene(tmp_path) as scene:
        await cause(scene)
        await scene.wait(4)
        code, problems = await scene.doctor()
        assert problems
        assert code == 0
        await scene.wait(1)
        code, _ = await scene.doctor()
        assert code == 1


async def test_job_that_awaits_admission_is_reported(shop):
    await cases.start_job(shop)
    blocked = {"reason": "AwaitingAdmission", "message": "Kueue has not admitted the Job"}
    await shop.admin.report_progress(
        worker_api.ReportProgressRequest(**shop.lease, blocked=blocked)
    )
    await shop.wait(6)
    assert shop.chat.changes() == [("mail", "JobBlocked")]


@pytest.mark.parametrize(("optional", "changes"), [(True, []), (False, [("mail", "FailedJobs")])])
async def test_failed_step_is_reported_unless_its_flow_has_continued(shop, optional, changes):
    root = graphs.root(graphs.step("preview", optional=optional, job={"queue": "mail"}))
    await shop.store_template("publish", root)
    await shop.run_template("publish")
    await shop.work("mail", error=cases.ERROR)
    await shop.wait(10)
    assert [change for change in shop.chat.changes() if change[0] == "mail"] == changes


async def test_run_that_waits_for_a_slot_is_reported_after_a_day(shop):
    await cases.hold_slot(shop)
    await shop.wait(23 * 60, step=60)
    assert shop.chat.changes() == []
    await shop.wait(60, step=60)
    assert [reason for _, reason in shop.chat.changes()] == ["AwaitingSlot"]


async def test_failure_that_retention_deletes_at_once_is_reported_by_its_dead_letter(shop):
    await cases.configure(shop, dead_letter_queue="dead")
    await shop.add_failed("mail", policy={"retain_failed_ms": 0})
    await shop.wait(10)
    assert ("dead", "DeadLetters") in shop.chat.changes()
