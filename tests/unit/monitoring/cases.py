"""For each kind of problem, how to cause it on a real broker and how to follow its remedy."""

from collections.abc import Callable
from typing import NamedTuple

import pytest

from anvilmq import errors
from anvilmq_broker.engine.workers.sessions import Sessions
from anvilmq_monitoring.problems.model import Kind
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import system_service_pb2 as system_api
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support import graphs, restores
from tests.support.sample_shop import spec
from tests.unit.monitoring.scene import MIB

ERROR = "Timeout: <!channel> see <https://example.invalid|this>"
HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


class Case(NamedTuple):
    """A kind of problem.

    Attributes:
        notice: The kind that a notice reports, or None if the problem is expected.
        prepare: Receives `monkeypatch` before the broker starts.
    """

    kind: Kind
    cause: Callable
    remedy: Callable
    notice: Kind | None
    prepare: Callable | None = None


def reported(kind, cause, remedy, prepare=None):
    return Case(kind, cause, remedy, kind, prepare)


def expected(kind, cause, remedy):
    return Case(kind, cause, remedy, None)


def run(start, then_work="", **placeholders):
    """Return a remedy that runs the suggested command, and then completes a queue's jobs."""

    async def remedy(scene):
        await scene.follow(start, **placeholders)
        if then_work:
            await work_off(scene, then_work)

    return remedy


async def work_off(scene, queue="mail"):
    for _ in range(3):
        await scene.engine.advance(1_000)
        await scene.work_off(queue)


async def nothing(scene):
    pass


async def wait_a_week(scene):
    await scene.engine.advance(7 * DAY_MS)


async def configure(scene, **config):
    await scene.admin.update_queue(queue_api.UpdateQueueRequest(queue="mail", config=config))


async def define(scene, name="digest", cron="@daily", queue="mail", **fields):
    definition = {"schedule": {"cron": cron}, "job": spec(queue), **fields}
    request = scheduler_api.UpsertSchedulerRequest(scheduler={"name": name, "spec": definition})
    await scene.admin.upsert_scheduler(request)


async def next_tick(scene, name="digest"):
    response = await scene.admin.get_scheduler(scheduler_api.GetSchedulerRequest(name=name))
    await scene.engine.advance(response.scheduler.next_tick_at_ms - scene.clock.wall_ms() + 1)


async def start_job(scene, **fields):
    await scene.add("mail", **fields)
    (delivery,) = await scene.claim("mail")
    scene.lease = {"job_id": delivery.job_id, "lease_token": delivery.lease_token}


async def complete_job(scene):
    settlement = scene.lease | {"outcome": "SETTLE_OUTCOME_COMPLETE"}
    await scene.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=[settlement]))


async def add_job(scene):
    await scene.add("mail")


async def fail_job(scene):
    await scene.add_failed("mail", error=ERROR)


async def retry_later(scene, count=1):
    await scene.add("mail", count=count)
    await scene.work("mail", count, ERROR, retry_after_ms=HOUR_MS)


async def fail_attempts(scene):
    await retry_later(scene, count=10)


async def let_retries_succeed(scene):
    await scene.engine.advance(HOUR_MS)
    await work_off(scene)


async def halt_group(scene):
    await scene.halt_group("mail", "alice", ERROR)


async def hold_job(scene):
    await start_job(scene)
    settlement = scene.lease | {"outcome": "SETTLE_OUTCOME_RELEASE", "hold": True, "reason": ERROR}
    await scene.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=[settlement]))


def wait_for_every_handler(monkeypatch):
    """Treat each worker as one that says when its timed-out handler has stopped."""
    monkeypatch.setattr(Sessions, "stoppable", lambda _, leases: [one.token for one in leases])


async def outlive_timeout(scene):
    policy = {"attempt_timeout_ms": 1_000, "lease_ms": HOUR_MS}
    await start_job(scene, group_id="alice", policy=policy)
    await scene.engine.advance(2_000)


async def block_job(scene):
    await start_job(scene)
    blocked = {"reason": "PodNotStarting", "message": ERROR}
    request = worker_api.ReportProgressRequest(**scene.lease, blocked=blocked)
    await scene.admin.report_progress(request)


async def add_dead_letter(scene):
    await configure(scene, dead_letter_queue="dead")
    await fail_job(scene)


def keep_a_worker_connected(monkeypatch):
    worker_counts = Sessions.worker_counts

    def with_worker(sessions):
        counts = worker_counts(sessions)
        counts["mail"] += 1
        return counts

    monkeypatch.setattr(Sessions, "worker_counts", with_worker)


async def fall_behind(scene):
    await scene.add("mail")
    await scene.engine.advance(5 * 60_000)


async def hold_up_group(scene):
    await start_job(scene, group_id="alice")
    await scene.add("mail", group_id="alice")
    await scene.engine.advance(5 * 60_000)


async def cancel_holder(scene):
    await scene.follow("job cancel")
    await complete_job(scene)
    await work_off(scene)


async def pause(scene):
    await scene.admin.pause_queue(queue_api.PauseQueueRequest(queue="mail"))
    await scene.add("mail")


async def fill_the_queue_of_a_schedule(scene):
    await configure(scene, max_jobs=1)
    await scene.add("mail", delay_ms=30 * DAY_MS)
    await define(scene)
    await next_tick(scene)


async def make_room_and_repair(scene):
    await configure(scene, max_jobs=10)
    await next_tick(scene)
    await work_off(scene)
    await scene.cli("anvilmq schedule repair digest --from 3d --include skipped --yes")
    await work_off(scene)


async def fail_tick(scene):
    await define(scene)
    await next_tick(scene)
    await scene.work("mail", error=ERROR)


async def fail_tick_and_complete_the_next(scene):
    await fail_tick(scene)
    await next_tick(scene)
    await scene.work("mail")


async def fail_repair(scene):
    await fail_tick_and_complete_the_next(scene)
    await scene.cli("anvilmq schedule repair digest --from 3d --yes")
    await scene.engine.advance(1_000)
    await scene.work("mail", error=ERROR)
    await scene.engine.advance(1_000)


async def leave_tick_waiting(scene):
    await define(scene)
    await next_tick(scene)


async def let_run_hang(scene):
    await define(scene, overdue_after_ms=60_000)
    await next_tick(scene)
    (delivery,) = await scene.claim("mail")
    scene.lease = {"job_id": delivery.job_id, "lease_token": delivery.lease_token}
    await scene.engine.advance(2 * 60_000)


async def wait_for_another(scene, **fields):
    await define(scene, "import", "0 6 * * *", queue="imports")
    await define(scene, cron="0 2 * * *", after=[{"scheduler": "import"}], **fields)
    await next_tick(scene)


async def complete_the_input(scene):
    await next_tick(scene, "import")
    await work_off(scene, "imports")
    await work_off(scene)


async def cancel_run(scene):
    await define(scene, cron="@manual")
    _, job_id = await scene.cli("anvilmq schedule run digest")
    await scene.cli(f"anvilmq job cancel {job_id}")


async def suspend(scene):
    await define(scene, suspended=True)


async def forget_approval(scene):
    root = graphs.root(
        graphs.step("release", signal=30 * DAY_MS),
        graphs.step("ship", "release", job={"queue": "mail"}),
    )
    await scene.store_template("deploy", root)
    await scene.run_template("deploy")
    await wait_a_week(scene)


async def hold_slot(scene):
    """Start a run that waits for its approval, and another that needs the same slot."""
    root = graphs.root(
        graphs.step("release", signal=30 * DAY_MS),
        graphs.step("ship", "release", job={"queue": "mail"}),
    )
    await scene.store_template("deploy", root, concurrency={"limit": 1})
    scene.holder = await scene.run_template("deploy")
    await scene.run_template("deploy")


async def wait_for_slot(scene):
    await hold_slot(scene)
    await scene.engine.advance(DAY_MS)


async def cancel_slot_holder(scene):
    explanation = await scene.follow("job why")
    assert scene.holder in explanation
    code, _ = await scene.cli(f"anvilmq flow cancel {scene.holder}")
    assert code == 0


async def start_maintenance(scene):
    await scene.admin.set_maintenance(system_api.SetMaintenanceRequest(enabled=True))


async def fill_disk(scene, mib=70):
    scene.disk.other_files = mib * MIB
    await scene.engine.advance(2_000)
    await scene.try_to_add("mail")


async def expand_volume(scene):
    scene.disk.other_files = 0
    await scene.engine.advance(2_000)
    await scene.add("mail")
    await work_off(scene)


async def delay_dead_letter(scene):
    await configure(scene, dead_letter_queue="dead")
    await scene.add("mail")
    await fill_disk(scene)
    await scene.work("mail", error=ERROR)


async def crowd_out_old_failure(scene):
    await scene.add_failed("mail", data=bytes(MIB))
    await scene.engine.advance(8 * DAY_MS)
    await fill_disk(scene, mib=50)
    await expand_volume(scene)


async def record_lost_writes(scene):
    """Store the record that a broker writes when it opens a database with a damaged log."""
    record = f'{{"at_ms": {scene.clock.wall_ms()}, "batches": 3}}'
    scene.store.database.execute(f"INSERT INTO meta VALUES ('lost_writes', '{record}')")


async def fail_backup(scene):
    scene.disk.other_files = -1_024 * MIB
    scene.backup_location.write_text("a file is in the way")
    with pytest.raises(errors.CallError):
        await scene.while_polling(scene.admin.create_backup(system_api.CreateBackupRequest()))


async def clear_the_way_and_back_up(scene):
    scene.backup_location.unlink()
    await scene.follow("admin backup")


CASES = [
    reported(Kind.RESTORE_HELD, nothing, run("admin resume"), restores.start_on_hold),
    reported(Kind.MAINTENANCE, start_maintenance, run("admin maintenance")),
    reported(Kind.DISK_FULL, fill_disk, expand_volume),
    reported(Kind.BACKUP_FAILED, fail_backup, clear_the_way_and_back_up),
    reported(Kind.ATTEMPTS_FAILING, fail_attempts, let_retries_succeed),
    reported(Kind.GROUP_HALTED, halt_group, run("group resume", "mail", GROUP="alice")),
    reported(Kind.NO_WORKER, add_job, work_off),
    reported(Kind.JOB_HELD, hold_job, run("job continue", "mail")),
    reported(Kind.HANDLER_TIMED_OUT, outlive_timeout, run("job cancel"), wait_for_every_handler),
    reported(Kind.JOB_BLOCKED, block_job, complete_job),
    reported(Kind.DEAD_LETTERS, add_dead_letter, run("job redrive", "mail")),
    reported(Kind.SCHEDULER_STOPPED, fill_the_queue_of_a_schedule, make_room_and_repair),
    reported(Kind.RUN_FAILED, fail_tick, run("schedule repair", "mail")),
    reported(Kind.OVERDUE, let_run_hang, complete_job),
    Case(Kind.RUN_BLOCKED, leave_tick_waiting, work_off, notice=Kind.NO_WORKER),
    reported(Kind.FAILED_JOBS, fail_job, run("job retry", "mail")),
    reported(Kind.BACKLOG, fall_behind, work_off, keep_a_worker_connected),
    reported(Kind.GROUP_WAITING, hold_up_group, cancel_holder),
    reported(Kind.REPAIR_STOPPED, fail_repair, run("schedule repair")),
    reported(Kind.TICKS_UNDONE, fail_tick_and_complete_the_next, run("schedule repair", "mail")),
    reported(Kind.OLD_APPROVAL, forget_approval, run("flow approve", "mail")),
    reported(Kind.AWAITING_SLOT, wait_for_slot, cancel_slot_holder),
    reported(Kind.DEAD_LETTERS_DELAYED, delay_dead_letter, expand_volume),
    reported(Kind.FAILURES_DELETED, crowd_out_old_failure, wait_a_week),
    reported(Kind.WRITES_LOST, record_lost_writes, wait_a_week),
    expected(Kind.RETRYING, retry_later, let_retries_succeed),
    expected(Kind.AWAITING_INPUT, wait_for_another, complete_the_input),
    expected(Kind.RUN_CANCELLED, cancel_run, run("schedule run", "mail")),
    expected(Kind.PAUSED, pause, run("queue resume", "mail")),
    expected(Kind.SUSPENDED, suspend, run("schedule resume")),
]
