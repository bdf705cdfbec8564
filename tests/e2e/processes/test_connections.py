"""A gateway serves as many connections as its memory allows, and reports when it turns clients
away.
"""

import asyncio
import resource
import subprocess
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import grpc
import pytest

from tests.support.broker_process import BrokerProcess
from tests.support.waiting import until

INFO = "/anvilmq.v1.SystemService/GetServerInfo"


@pytest.fixture(autouse=True)
def many_descriptors():
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


def metric(broker, name):
    (sample,) = [
        line for line in broker.get("/metrics").splitlines() if line.startswith(f"{name}{{")
    ]
    return float(sample.split()[-1])


async def connect(stack, broker, count):
    for _ in range(count):
        channel = grpc.aio.insecure_channel(broker.url, [("grpc.use_local_subchannel_pool", 1)])
        await (await stack.enter_async_context(channel)).unary_unary(INFO)(b"", timeout=60)


async def test_default_broker_serves_more_clients_than_a_low_soft_limit_on_open_files(tmp_path):
    broker = BrokerProcess(tmp_path, settings={"ANVILMQ_STORE": "memory"})
    broker.command_prefix = ["sh", "-c", 'ulimit -Sn 1024 && exec "$@"', "sh"]
    with broker:
        async with AsyncExitStack() as stack:
            await connect(stack, broker, 1_100)
            await until(lambda: metric(broker, "anvilmq_connections") == 1_100, in_thread=True)


async def test_reaching_the_limit_is_logged_exported_and_explained_to_clients(tmp_path):
    broker = BrokerProcess(tmp_path, settings={"ANVILMQ_STORE": "memory"})
    broker.command_prefix = ["sh", "-c", 'ulimit -n 200 && exec "$@"', "sh"]
    with broker:
        limit = int(await asyncio.to_thread(metric, broker, "anvilmq_connection_limit"))
        async with AsyncExitStack() as stack:
            await connect(stack, broker, limit)
            await until(lambda: "connection_limit_reached" in broker.tail(), in_thread=True)
            assert "ulimit -n" in broker.tail()
            assert metric(broker, "anvilmq_connections") == limit
            command = [
                Path(sys.executable).with_name("anvilmq"),
                "queue",
                "list",
                "--url",
                broker.url,
                "--timeout",
                "2s",
            ]
            result = await asyncio.to_thread(
                subprocess.run, command, capture_output=True, text=True
            )
            assert "connection limit" in " ".join(result.stderr.split())
