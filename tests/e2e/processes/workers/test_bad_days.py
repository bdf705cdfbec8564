"""The SDK after a frozen process or a reconnection, under a signal to its process group, and under
eventlet.
"""

import asyncio
import contextvars
import os
import signal
import subprocess
import sys
import time

import pytest

from anvilmq import Anvil
from tests.e2e.processes.load import wait_for_worker
from tests.e2e.processes.worker_process import WorkerProcess
from tests.support.broker_process import BrokerProcess

FROZEN_PRODUCER = """
import os, signal, sys
from anvilmq import Anvil

with Anvil(sys.argv[1]) as app:
    job = app.ref("frozen", "mail")
    delayed = job.add_sync(None, delay="1h")
    for call in (lambda: job.add_sync(None), delayed.state_sync):
        os.kill(os.getpid(), signal.SIGSTOP)
        call()
    delayed.promote_sync()
    print(delayed.state_sync())
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with BrokerProcess(
        tmp_path_factory.mktemp("broker"), settings={"ANVILMQ_KEEPALIVE": "1s"}
    ) as broker:
        yield broker


@pytest.mark.parametrize("transport", ["grpcio", "grpclib"])
def test_first_add_or_read_of_a_frozen_process_succeeds(broker, transport):
    command, environment = (
        [sys.executable, "-c", FROZEN_PRODUCER, broker.url],
        {"ANVILMQ_TRANSPORT": transport},
    )
    with subprocess.Popen(
        command, env=os.environ | environment, stdout=subprocess.PIPE, text=True
    ) as producer:
        while (
            os.waitid(os.P_PID, producer.pid, os.WSTOPPED | os.WEXITED | os.WNOWAIT).si_code
            == os.CLD_STOPPED
        ):
            time.sleep(3)  # The broker closes the connection after two seconds.
            producer.send_signal(signal.SIGCONT)
        assert producer.communicate()[0] == "waiting\n"


async def test_handlers_do_not_see_the_context_of_the_request_that_reconnects(broker):
    app, tenant = Anvil(broker.url), contextvars.ContextVar("tenant", default="unset")

    def swap() -> str:
        previous = tenant.get()
        tenant.set("an earlier job")
        return previous

    async def swap_async() -> str:
        return swap()

    async def request(handler):
        tenant.set("a request")
        return await (await handler.add(None)).result(timeout="60s")

    handlers = [app.job(queue="contexts")(function) for function in (swap, swap_async)] * 2
    async with app, app.worker(concurrency=1):
        await asyncio.to_thread(broker.stop)
        broker.start(wait=False)
        assert await asyncio.gather(*map(request, handlers)) == ["unset"] * 4


async def test_signal_to_the_process_group_lets_an_isolated_handler_finish(broker, tmp_path):
    async with Anvil(broker.url) as app:
        with WorkerProcess(broker, tmp_path, "group", flags=["--isolation=process"]) as worker:
            handle = await app.ref("group", "hold", str, str).add(
                str(tmp_path / "release"), max_attempts=1
            )
            await worker.line()
            os.killpg(worker.process.pid, signal.SIGTERM)
            await wait_for_worker(broker.url, "group", lambda info: info.draining)
            (tmp_path / "release").touch()
            assert await worker.exit_code() == 0
        assert await handle.result() == "held"


def test_producer_under_eventlet_fails_instead_of_hanging(broker):
    code = f"import eventlet; eventlet.monkey_patch(); import anvilmq; anvilmq.Anvil({broker.url!r}).ref('q', 'n').add_sync(1)"
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, timeout=40
    )
    assert result.returncode == 1
    assert "does not support eventlet" in result.stderr
