"""The Python SDK's calls and handlers."""

import subprocess
from functools import partial
from typing import Any

from anvilmq import Anvil, Spec
from bench.survey import cli, handlers
from bench.survey.data import GROUPED_QUEUE, QUEUE, SCHEDULE, Store
from bench.survey.meter import Meter


def measure_calls(meter: Meter, store: Store) -> None:
    app = Anvil(meter.broker.url)
    queue = app.queue(QUEUE)
    pack = app.ref(QUEUE, "pack")
    handle = pack.handle(store.waiting_job)
    meter.repeat("add", partial(pack.add_sync, {}), 100)
    meter.repeat("add with a delay", partial(pack.add_sync, {}, delay="3d"), 100)
    meter.repeat("add 100 in bulk", partial(app.add_bulk_sync, [pack.spec({})] * 100), 5)
    meter.repeat("handle.info", handle.info_sync, 100)
    meter.repeat("handle.why", handle.why_sync, 20)
    meter.repeat("queue.info", queue.info_sync, 50)
    meter.repeat("queue.metrics", queue.metrics_sync, 50)
    for state in ("waiting", "delayed", "failed"):
        list_jobs = partial(queue.jobs_sync, states=[state], limit=100)
        meter.repeat(f"queue.jobs, 100 {state}", list_jobs, 5)
    meter.repeat("queue.error_groups", queue.error_groups_sync, 1)
    meter.repeat("queue.groups", app.queue(GROUPED_QUEUE).groups_sync, 1)
    meter.repeat("queues", app.queues_sync, 3)
    meter.repeat("schedules", app.schedules_sync, 3)
    meter.repeat("ticks", partial(app.ticks_sync, SCHEDULE), 3)
    meter.repeat("run_template", partial(app.run_template_sync, "pipeline-0", {}), 30)
    app.close_sync()


def measure_handlers(meter: Meter, _store: Store) -> None:
    """Time whole jobs, from the add to the result."""
    app = Anvil(meter.broker.url)
    echo, blocking, steps, calls = (
        app.ref(handlers.QUEUE, name) for name in ("echo", "blocking", "steps", "calls")
    )
    workloads = {
        "async handler, per job": ([echo.spec(1)] * 500, 500),
        "sync handler, per job": ([blocking.spec(1)] * 500, 500),
        "one group, per job": ([echo.spec(1, group_id="one")] * 200, 200),
        "500 KB as payload and result": ([echo.spec("x" * 500_000)] * 5, 5),
        "durable steps in turn, per step": ([steps.spec(200)], 200),
        "durable calls in turn, per call": ([calls.spec(50)], 50),
    }

    def run_all(specs: list[Spec[Any]]) -> None:
        for handle in app.add_bulk_sync(specs):
            handle.result_sync(timeout="5m")

    command = cli.command(f"worker run {handlers.__name__}:app")
    with subprocess.Popen(command, env=cli.environment(meter), stderr=subprocess.DEVNULL) as worker:
        try:
            meter.clients.append(worker.pid)
            run_all([echo.spec(1)])
            meter.repeat("add and wait for the result", partial(run_all, [echo.spec(1)]), 100)
            for name, (specs, operations) in workloads.items():
                meter.once(name, partial(run_all, specs), operations)
        finally:
            worker.terminate()
            app.close_sync()
