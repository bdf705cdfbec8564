"""One order process in three versions, written for Temporal and for AnvilMQ.

The version "patched" adds an approval. The version "retyped" adds a required field to the result of
the charge.
"""

import asyncio
import contextlib
import dataclasses
import subprocess
from collections import defaultdict
from datetime import timedelta
from pathlib import Path

from temporalio import activity, workflow
from temporalio.client import Client, WorkflowExecutionStatus
from temporalio.worker import UnsandboxedWorkflowRunner, Worker

from anvilmq import Anvil, CancelRequested, Job
from tests.support.broker_process import BrokerProcess, free_ports
from tools.cluster.packages import install_from_conda

EFFECTS = defaultdict(list)
_PREFIX = Path.home() / ".cache/anvilmq/temporal"


@dataclasses.dataclass
class Charge:
    currency: str


@activity.defn
async def effect(order: str, name: str) -> dict:
    EFFECTS[order].append(name)
    return {}


def _activity(order, name, result_type=dict):
    limit = timedelta(seconds=20)
    return workflow.execute_activity(
        "effect",
        args=[order, name],
        activity_id=name,
        result_type=result_type,
        start_to_close_timeout=limit,
    )


@workflow.defn
class Reserve:
    @workflow.run
    async def run(self, order: str) -> None:
        try:
            await _activity(order, "reserve")
            await asyncio.sleep(3_600)
        finally:
            await _activity(order, "release")


@workflow.defn(name="Order")
class Order:
    version = "first"

    def __init__(self):
        self._signals = {}

    @workflow.signal
    def send(self, name: str, value: bool) -> None:
        self._signals[name] = value

    async def _wait(self, name):
        await workflow.wait_condition(lambda: name in self._signals)
        return self._signals[name]

    @workflow.run
    async def run(self, order: str) -> None:
        try:
            await _activity(order, "charge", Charge if self.version == "retyped" else dict)
            if self.version == "patched" and workflow.patched("approval"):
                await _activity(order, "ask")
                if not await self._wait("approved"):
                    return
            await _activity(order, "pack")
            if not await self._wait("in-stock"):
                reserving = workflow.execute_child_workflow(Reserve.run, order)
                await asyncio.gather(reserving, self._wait("restocked"), return_exceptions=True)
            await _activity(order, "ship")
        except Exception, asyncio.CancelledError:
            await _activity(order, "refund")
            raise


@workflow.defn(name="Order")
class PatchedOrder(Order):
    version = "patched"

    @workflow.run
    async def run(self, order: str) -> None:
        await super().run(order)


@workflow.defn(name="Order")
class RetypedOrder(Order):
    version = "retyped"

    @workflow.run
    async def run(self, order: str) -> None:
        await super().run(order)


class Temporal:
    @contextlib.asynccontextmanager
    async def serve(self, directory):
        install_from_conda(_PREFIX, "temporalio-cli")
        (port,) = free_ports(1)
        command = [
            _PREFIX / "bin/temporal",
            "server",
            "start-dev",
            "--headless",
            "--ip",
            "127.0.0.1",
            "--port",
            str(port),
        ]
        environment = {"HOME": str(directory), "TEMPORAL_VERSION_CHECK_DISABLED": "1"}
        with subprocess.Popen(  # noqa: ASYNC220
            command, env=environment, stdout=subprocess.PIPE, text=True
        ) as server:
            try:
                assert any(str(port) in line for line in server.stdout), (
                    "the Temporal server did not start"
                )
                self._client = await Client.connect(f"127.0.0.1:{port}")
                yield self
            finally:
                server.kill()

    @contextlib.asynccontextmanager
    async def worker(self, version):
        order = next(
            kind for kind in (Order, PatchedOrder, RetypedOrder) if kind.version == version
        )
        async with Worker(
            await Client.connect(self._client.service_client.config.target_host),
            task_queue="orders",
            workflows=[order, Reserve],
            activities=[effect],
            workflow_runner=UnsandboxedWorkflowRunner(),
            max_cached_workflows=0,
            graceful_shutdown_timeout=timedelta(seconds=20),
        ):
            yield

    async def start(self, order):
        await self._client.start_workflow("Order", order, id=order, task_queue="orders")

    async def signal(self, order, name, value):
        await self._client.get_workflow_handle(order).signal("send", args=[name, value])

    async def cancel(self, order):
        await self._client.get_workflow_handle(order).cancel()

    async def state(self, order):
        description = await self._client.get_workflow_handle(order).describe()
        if description.status != WorkflowExecutionStatus.RUNNING:
            return description.status.name.lower().replace("canceled", "cancelled")
        raw = description.raw_description
        if raw.pending_workflow_task.attempt > 1:
            return "held"
        return (
            "running"
            if raw.pending_activities or raw.HasField("pending_workflow_task")
            else "waiting"
        )


class AnvilMQ:
    @contextlib.asynccontextmanager
    async def serve(self, directory):
        with BrokerProcess(directory) as broker:
            self._url, self._handles = broker.url, {}
            async with Anvil(broker.url) as self._app:
                yield self

    @contextlib.asynccontextmanager
    async def worker(self, version):
        app, charge_type = Anvil(self._url), Charge if version == "retyped" else dict

        async def charge(order) -> charge_type:
            return await effect(order, "charge")

        @app.job(queue="orders", strict=True)
        async def reserve(job: Job, order: str) -> None:
            await job.compensate_on_cancel()
            try:
                await job.step("reserve", effect, order, "reserve")
                await job.sleep("until-in-stock", "1h")
            finally:
                await job.step("release", effect, order, "release")

        @app.job(queue="orders", strict=True)
        async def fulfil(job: Job, order: str) -> None:
            await job.compensate_on_cancel()
            try:
                await job.step("charge", charge, order)
                if version == "patched" and await job.patched("approval"):
                    await job.step("ask", effect, order, "ask")
                    if not await job.wait_for_signal("approved"):
                        return
                await job.step("pack", effect, order, "pack")
                if not await job.wait_for_signal("in-stock"):
                    reserving = job.call("reserve", reserve.spec(order))
                    await asyncio.gather(
                        reserving, job.wait_for_signal("restocked"), return_exceptions=True
                    )
                await job.step("ship", effect, order, "ship")
            except Exception, CancelRequested:
                await job.step("refund", effect, order, "refund")
                raise

        async with app, app.worker():
            yield

    async def start(self, order):
        self._handles[order] = await self._app.ref("orders", "fulfil").add(order)

    async def signal(self, order, name, value):
        await self._handles[order].signal(name, value)

    async def cancel(self, order):
        await self._handles[order].cancel()

    async def state(self, order):
        info = await self._handles[order].info()
        return (
            "held"
            if info.blocked
            else {"delayed": "waiting", "waiting": "running"}.get(info.state, info.state)
        )
