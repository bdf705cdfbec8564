"""The cost of running a template does not depend on the age of its schedulers."""

from anvilmq_broker.domain.messages.schedulers import FlowTarget, SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.templates import RunTemplate
from tests.support import databases, graphs
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store
from tests.unit.store.step_recorder import StepRecorder

ADD_COMPLETED_DAY = """INSERT INTO tick_days
    (scheduler_id, day, unfinished, completed, failed, cancelled, skipped, missed)
    SELECT id, ?, 0, 1, 0, 0, 0, 0 FROM schedulers"""


def run_steps(data_dir, days):
    databases.skip_migrations(data_dir)
    store = StoreDriver(lambda: file_store(data_dir, rng=SeededRandom()), FakeClock())
    graphs.store_template(store, "billing", graphs.step("work"))
    spec = SchedulerSpec(cron="0 2 * * *", flow=FlowTarget("billing"))
    store.send(UpsertScheduler("nightly", spec))
    database = store.store.database
    for day in range(days):
        database.execute(ADD_COMPLETED_DAY, day)
    recorder = database.connection = StepRecorder(database.connection)
    store.send(RunTemplate("billing"))
    store.store.stop()
    return dict(recorder.recorded)["schedulers_with_undone_ticks"]


def test_run_costs_the_same_after_2_and_400_completed_days(tmp_path):
    assert run_steps(tmp_path / "new", 2) == run_steps(tmp_path / "old", 400)
