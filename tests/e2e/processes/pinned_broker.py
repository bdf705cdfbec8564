"""Fixtures that connect the current clients and operator to a released broker. The test module
provides `broker`.
"""

import time

import pytest

from anvilmq import Anvil, Graph, JobFailed
from anvilmq._transport.channel import Channel
from anvilmq._transport.settings import Settings
from tests.compatibility import released_brokers
from tests.e2e.cli.commands import Commands
from tests.e2e.processes.operator_.runner_rig import WAIT
from tests.support.api_server import ApiServer
from tests.support.broker_process import BrokerProcess
from tests.unit.operator_ import harness as operator

TOO_OLD = "needs a newer broker"


@pytest.fixture(scope="module")
def server(broker):
    with ApiServer(broker.url, "--log-url=https://logs.example.com/?job={job}") as process:
        yield process


@pytest.fixture
async def app(broker):
    async with Anvil(broker.url) as connected:
        yield connected


@pytest.fixture
async def harness(broker, tmp_path):
    """Provide an operator whose namespace has the released broker."""
    channel = Channel(Settings(broker.url))
    async with operator.running(tmp_path) as running:
        running.link._loopback = channel
        running.clock.set_wall(round(time.time() * 1_000))  # The broker has a real clock.
        await running.broker_ready()
        yield running
        # The tests share the broker, so remove this operator's definitions from it.
        for kind, _, name in reversed(list(running.api.objects)):
            if kind in ("FlowTemplate", "JobScheduler"):
                await running.delete(kind, name)
                await running.settle()
    await channel.close()


async def failed_run(app, name):
    """Store a template with the step `load`, and return a run in which that step has failed."""

    @app.job(queue=name, max_attempts=1)
    async def load(job, _args):
        job.log("reading the file")
        raise ValueError("no such file")

    graph = Graph()
    graph.step("load", load.spec(None))
    await app.store_template(name, graph, parameters={"day": "monday"})
    async with app.worker():
        run = await app.run_template(name)
        with pytest.raises(JobFailed):
            await run.result(timeout=WAIT)
    return run


def assert_upgrade_can_be_undone(commit, tmp_path):
    """Upgrade a released broker, and start it again from its backup."""

    def run(process, line):
        result = Commands(process.url, tmp_path).run(*line.split())
        assert result.code == 0, result
        return result.out.strip()

    with released_brokers.process(commit, tmp_path) as earlier:
        kept, backup = run(earlier, "add reports announce"), run(earlier, "admin backup -q")
    with BrokerProcess(tmp_path) as later:
        run(later, "add reports announce")
    earlier.settings |= {
        "ANVILMQ_DATA_DIR": str(tmp_path / "restored"),
        "ANVILMQ_RESTORE_FROM": backup,
    }
    with earlier:
        assert run(earlier, "job list --queue reports --output name") == kept
