"""One job cannot harm a worker process or its other jobs, with and without process isolation."""

import json
import signal
from pathlib import Path

import pytest

from anvilmq import Anvil, Job, JobCancelled, JobFailed
from tests.e2e.processes.workers.shop import APP, Shop
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until

ISOLATED = ("--isolation", "process")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(
        tmp_path_factory.mktemp("broker"), settings={"ANVILMQ_STORE": "memory"}
    ) as started:
        yield started


@pytest.fixture
async def shop(broker, tmp_path):
    async with Anvil(broker.url) as app:
        yield Shop(app, broker, tmp_path)


def is_running(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except FileNotFoundError, ProcessLookupError:
        return False


@pytest.mark.thorough
async def test_a_segfault_and_a_hang_are_the_only_failures_among_1000_jobs(shop):
    specs = [
        shop.job("double").spec(number, max_starts=1, max_attempts=1) for number in range(1_000)
    ]
    specs[300] = shop.job("segfault").spec(None)
    specs[600] = shop.job("hold_gil").spec(600, attempt_timeout="2s")
    with shop.worker(*ISOLATED, "--concurrency", "3", "--prefetch", "0") as worker:
        failures = {}
        for number, handle in enumerate(await shop.app.add_bulk(specs)):
            try:
                assert await handle.result(timeout="60s") == number * 2
            except JobFailed as error:
                failures[number] = str(error)
        assert list(failures) == [300, 600]
        assert "SIGSEGV" in failures[300]
        assert "timeout" in failures[600]
        await until(
            lambda: all(
                f"in {name}" in worker.errors.read_text() for name in ("segfault", "hold_gil")
            )
        )


async def test_isolated_handlers_have_hooks_middleware_logging_and_the_job_api(shop):
    with shop.worker(*ISOLATED, "--max-jobs", "3") as worker:
        assert await shop.run("use_job_api") == [42, "startup", "use_job_api"]
        assert [await worker.line(), await worker.line()] == [["shutdown"], ["shutdown"]]
        assert await worker.exit_code() == 0
    (line,) = [
        json.loads(line)
        for line in worker.errors.read_text().splitlines()
        if "hello from the child" in line
    ]
    assert (line["logger"], line["job_name"]) == ("shop", "use_job_api")


STRUCTURED_LOGS = """
import logging, os, structlog

processors = [structlog.stdlib.ProcessorFormatter.wrap_for_formatter]
structlog.configure(processors=processors, logger_factory=structlog.stdlib.LoggerFactory())
handler = logging.StreamHandler()
handler.setFormatter(structlog.stdlib.ProcessorFormatter(processor=structlog.processors.JSONRenderer()))
logging.basicConfig(handlers=[handler], force=True)

@app.job(queue=next(iter(app.registry)).queue, name="charge")
def charge(order: int) -> None:
    structlog.get_logger("shop").warning("declined", order=order)
"""


async def test_the_applications_formatter_receives_the_original_record_once(shop):
    with shop.worker(*ISOLATED, "--concurrency", "1", source=APP + STRUCTURED_LOGS) as worker:
        await shop.run("charge", 7)
    lines = [line for line in worker.errors.read_text().splitlines() if "declined" in line]
    assert lines == ['{"order": 7, "event": "declined"}']


async def test_cancellation_kills_the_childs_process_group_and_signals_stay_inside_it(shop):
    with shop.worker(
        source=APP.replace("max_attempts=1", 'max_attempts=1, isolation="process"')
    ) as worker:
        handle = await shop.job("run_command").add(None)
        pids = await worker.line()
        await handle.cancel()
        with pytest.raises(JobCancelled):
            await handle.result(timeout="30s")
        await until(lambda: not any(map(is_running, pids)))
        with pytest.raises(JobFailed, match="SIGTERM"):
            await shop.run("signal_own_group")
        assert await shop.run("double", 1) == 2


async def test_a_child_that_holds_the_gil_keeps_its_lease_and_dies_with_the_worker(shop):
    with shop.worker(*ISOLATED) as worker:
        await shop.run("hold_gil", 4, lease="3s", max_stalled=0)
        await shop.job("hold_gil").add(600)
        (pid,) = await worker.line()
        assert await worker.line() == [pid]
        worker.signal(signal.SIGKILL)
        await until(lambda: not is_running(pid))


async def test_shutdown_lets_an_isolated_handler_clean_up(shop):
    with shop.worker(*ISOLATED, "--grace", "4s") as worker:
        handle = await shop.job("clean_up").add(None)
        await worker.line()
        worker.signal(signal.SIGTERM)
        assert await worker.line() == ["cleaned"]
        assert await worker.exit_code() == 0
    assert await handle.state() == "waiting"


async def test_a_child_over_the_memory_limit_is_replaced(shop):
    with shop.worker(*ISOLATED, "--max-memory", "200Mi"):
        first, second, third = [await shop.run("leak", size) for size in (0, 200 << 20, 0)]
    assert first == second != third


async def test_a_handler_can_set_the_time_at_which_it_is_killed(shop):
    with (
        shop.worker(*ISOLATED, "--concurrency", "1"),
        pytest.raises(JobFailed, match="killed at its time limit"),
    ):
        await shop.run("overrun")
    with pytest.raises(RuntimeError, match='isolation="process"'):
        Job.stub().kill_after("1s")


async def test_the_worker_exits_if_its_children_cannot_load_the_app(shop):
    with shop.worker(*ISOLATED, source=f"{APP}\nos.mkdir('only-once')") as worker:
        assert await worker.exit_code() == 1
    assert "FileExistsError" in worker.errors.read_text()


async def test_a_lease_lost_to_the_gil_is_logged_with_the_remedy(shop):
    with shop.worker() as worker:
        await shop.job("hold_gil").add(2, lease="1s")
        await until(lambda: "lease_renewal_blocked" in worker.errors.read_text())
    assert 'isolation=\\"process' in worker.errors.read_text()


async def test_tasks_and_processes_that_a_handler_starts_cannot_stop_the_worker(shop):
    with shop.worker() as worker:
        assert await shop.run("terminate_children") == [-signal.SIGTERM]
        assert await shop.run("exit_in_fork") == 7
        with pytest.raises(JobFailed, match="SystemExit"):
            await shop.run("exit_in_task")
        await shop.run("take_over_loop")
        assert await shop.run("double", 1) == 2
        worker.signal(signal.SIGTERM)
        assert await worker.exit_code() == 0


DYING_LIFESPAN = f"""{APP}

@app.on_startup
async def lifespan():
    global holder, closed
    holder, closed = asyncio.current_task(), asyncio.Event()
    try:
        yield
    finally:
        closed.set()


@handler
async def end_lifespan(job, args):
    holder.cancel()
    await closed.wait()


@handler
def is_closed(job, args):
    return closed.is_set()
"""


async def test_a_worker_whose_lifespan_ends_finishes_its_job_and_exits_with_an_error(shop):
    with shop.worker(source=DYING_LIFESPAN) as worker:
        assert await shop.run("end_lifespan") is None
        assert await worker.exit_code() == 1
    assert "lifespan_ended" in worker.errors.read_text()


async def test_a_child_whose_lifespan_ends_is_replaced(shop):
    with shop.worker(*ISOLATED, "--concurrency", "1", source=DYING_LIFESPAN):
        await shop.run("end_lifespan")
        assert await shop.run("is_closed") is False
