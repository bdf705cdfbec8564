"""Restarting the SDK's I/O thread, which happens when the last app closes and another one opens."""

import subprocess
import sys

# This runs in its own process, because gRPC shares one completion queue between all event loops.
_PROGRAM = """
import asyncio, socket
from grpc import ChannelConnectivity, aio
from anvilmq._transport.iothread import IoThread

unused = socket.socket()
unused.bind(("127.0.0.1", 0))
address = "127.0.0.1:%d" % unused.getsockname()[1]

async def start_operation():
    channel = aio.insecure_channel(address, [("grpc.enable_http_proxy", 0)])
    operation = asyncio.create_task(channel.wait_for_state_change(ChannelConnectivity.IDLE))
    await asyncio.sleep(0)
    return channel, operation

async def finish_operations():
    channel, operation = await start_operation()
    while old_channel.get_state(try_to_connect=True) is not ChannelConnectivity.TRANSIENT_FAILURE:
        await asyncio.sleep(0.001)
    channel.get_state(try_to_connect=True)
    await operation

io = IoThread()
old_channel, _ = io.run(start_operation).result()
io.stop()
io = IoThread()
io.run(finish_operations).result()
io.stop()
"""


def test_grpc_operation_that_outlives_its_loop_logs_no_error():
    process = subprocess.run(
        [sys.executable, "-c", _PROGRAM], capture_output=True, text=True, timeout=60
    )
    assert process.returncode == 0, process.stderr
    assert "Traceback" not in process.stderr, process.stderr
