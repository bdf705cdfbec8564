"""Real workers and a real broker on one manual clock, with a network and a broker that can fail."""

import asyncio
import copy
import math
import random
from concurrent import futures
from contextlib import aclosing
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from anvilmq import Anvil, errors
from anvilmq._producer.client import Client
from anvilmq._testing.clock import EngineClock
from anvilmq._transport.clock import ManualClock
from anvilmq._transport.iothread import InlineIo
from anvilmq._transport.loopback import Loopback
from anvilmq._transport.settings import Settings
from anvilmq._worker.session import WORK
from anvilmq.admin import Admin
from anvilmq.context import Job
from anvilmq.worker import Worker
from anvilmq_broker.app.inproc import Inproc
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.faulty_transport import run_until_idle
from tests.support.rng import SeededRandom

QUEUE = "reports"
LEASE_S = 30
PERIOD_S = 120
SHUTDOWN_S = 25


class SteppedClock(EngineClock):
    """The broker's clock, whose date can be changed."""

    offset_ms = 0

    def wall_ms(self):
        return super().wall_ms() + self.offset_ms


class PromptEngine(InprocEngine):
    """Settles as soon as the event loop is idle, instead of after a number of idle iterations."""

    driver = None
    """The task that moves the clock. Two tasks that waited for an idle loop would never see one."""

    async def settle(self):
        if asyncio.current_task() is self.driver:
            await run_until_idle()
        else:
            await super().settle()


class InlineExecutor(futures.ThreadPoolExecutor):
    """Runs a function at once. The fake clock would not wait for a thread, such as a preview's."""

    def submit(self, function, /, *args, **kwargs):
        future = futures.Future()
        try:
            future.set_result(function(*args, **kwargs))
        except Exception as error:  # noqa: BLE001 - the future's owner handles it
            future.set_exception(error)
        return future


@dataclass
class Start:
    """One start of a handler."""

    job: Job
    node: Node
    at: float
    deadline: datetime | None
    has_ended: bool = False

    @property
    def is_held(self):
        """Whether the handler is running, and has not been interrupted."""
        return not self.has_ended and self.job.cause is None

    def may_overlap(self, next_job, now_ms):
        """Return whether the broker has timed the attempt out while the handler makes up for the
        time that it waited. The guarantees allow that overlap, except in a group.
        """
        if self.deadline is None or self.job.group_id or next_job.attempt == self.job.attempt:
            return False
        return self.deadline.timestamp() <= now_ms / 1_000 < self.job.deadline.timestamp()


class Link:
    """One worker's transport. It notes what reaches the broker, for the histories' model.

    With `is_released`, it hides the fields that a worker of version 0.7 does not have. Without
    `knows_stop_time`, the worker announces its shutdown as version 0.8 does.
    """

    address = "test:1"

    def __init__(self, site, *, is_released):
        self.is_released = is_released
        self.is_cut = False
        self.has_session = False
        self.is_cut_after_next_request = False
        self.knows_stop_time = True
        self.stops_at = math.inf
        self.tokens = set()
        self._site = site
        self._cuts = 0

    def cut(self):
        """Lose the open stream silently, and refuse new calls until `is_cut` is cleared."""
        self.is_cut = True
        self._cuts += 1

    async def unary(self, method, request, *, timeout_s):
        response = await self._connect().unary(method, request, timeout_s=None)
        self._lose_response_if_asked()
        return response

    def stream(self, method, requests):
        run = self._session if method is WORK else self._other_stream
        return run(method, requests)

    async def _other_stream(self, method, requests):
        async with aclosing(requests), aclosing(self._connect().stream(method, requests)) as stream:
            async for response in stream:
                self._lose_response_if_asked()
                yield response

    def _lose_response_if_asked(self):
        if self.is_cut_after_next_request:
            self.is_cut_after_next_request = False
            self.cut()
        if self.is_cut:
            raise errors.Unreachable("test:1", "connection reset")

    async def _session(self, method, requests):
        cuts = self._cuts
        self.stops_at = math.inf
        async with aclosing(requests):
            responses = self._connect().stream(method, self._forward(requests, cuts))
            try:
                async with aclosing(responses):
                    async for response in responses:
                        self._note_response(response)
                        if cuts == self._cuts:
                            yield response
            except errors.CallError:
                if cuts == self._cuts:
                    raise
            finally:
                self.has_session = False
            if cuts != self._cuts:
                await asyncio.Event().wait()

    async def wait_reachable(self):
        await asyncio.Event().wait()

    async def close(self): ...

    def _connect(self):
        if self.is_cut or self._site.broker is None:
            raise errors.Unreachable("test:1", "connection refused")
        return Loopback(self._site.broker)

    async def _forward(self, requests, cuts):
        async for request in requests:
            if cuts != self._cuts:
                continue
            frame = copy.deepcopy(request)
            if self.is_released and frame.HasField("open"):
                frame.open.ClearField("supports_restart_grace")
            if frame.drain.stops_in_ms and self.knows_stop_time:
                self.stops_at = self._site.now + frame.drain.stops_in_ms / 1_000
            elif frame.drain.stops_in_ms:
                frame.drain.stops_in_ms = 0
                frame.drain.stopping = True
            for lease in (*frame.open.resume, *frame.renew.leases):
                self._site.renewed_at[lease.lease_token] = self._site.now
            for lease in frame.renew.leases:
                self._site.periods_s.pop(lease.lease_token, None)
            yield frame

    def _note_response(self, response):
        self.has_session = True
        for delivery in response.deliveries:
            self.tokens.add(delivery.lease_token)
            self._site.renewed_at[delivery.lease_token] = self._site.now
        if self.is_released and response.HasField("go_away"):
            response.go_away.ClearField("restart_grace_ms")


class NetworkLink(Link):
    """A link that drops every packet while it is cut, so that calls time out."""

    crosses_network = True

    async def unary(self, method, request, *, timeout_s):
        try:
            return await super().unary(method, request, timeout_s=timeout_s)
        except errors.Unreachable:
            await self._site.clock.sleep(timeout_s)
            raise errors.DeadlineExceeded("no response") from None


class Node:
    """A worker whose `work` handler runs for as many seconds as its payload says."""

    def __init__(self, site, *, is_released, shutdown_s):
        self.link = site.link_type(site, is_released=is_released)
        self.is_stopping = False
        self.shutdown_s = shutdown_s
        self.stops_at = math.inf
        self.app = site.connect(link=self.link)
        self._site = site
        self.worker = Worker(
            self.app, queues=[QUEUE], concurrency=2, prefetch=0, grace=f"{shutdown_s}s"
        )

        @self.app.job(queue=QUEUE)
        async def work(job: Job, seconds: int) -> None:
            start = site.note_start(job, self)
            try:
                await site.clock.sleep(seconds)
            finally:
                start.has_ended = True

    @property
    def has_exited(self):
        return self.worker.runtime.dispatcher.finished.done()

    async def drain(self):
        """Begin a graceful shutdown, as on SIGTERM."""
        if not self.is_stopping:
            self.is_stopping = True
            self.stops_at = self._site.now + self.shutdown_s
            self.worker.drain()
        await self._site.settle()

    async def kill(self):
        if not self.has_exited:
            await self.worker.runtime.dispatcher.kill()
        await self._site.settle()


class Site:
    """A broker that can be stopped and started, and its workers.

    Attributes:
        starts: Every start of a handler.
        overlaps: A description of each start whose job another handler still held.
        renewed_at: By lease token, when the broker last delivered or renewed the lease.
        periods_s: By lease token, the grace period that rule 1.24 lets the broker grant.
    """

    def __init__(self, seed=0):
        self.random = random.Random(seed)
        self.clock = ManualClock()
        self.broker_clock = SteppedClock(self.clock)
        self.store = MemoryStore(rng=SeededRandom(seed))
        self.broker: Any = None
        self.period_s = PERIOD_S
        self.link_type = Link
        self._clients = []
        self.nodes, self.starts, self.overlaps = [], [], []
        self.renewed_at, self.periods_s = {}, {}

    async def __aenter__(self):
        asyncio.get_running_loop().set_default_executor(InlineExecutor())
        await self.start_broker()
        return self

    async def __aexit__(self, *exc_info):
        for node in self.nodes:
            await node.kill()
        for client in self._clients:
            await client.adds.close()
            await client.lanes.close()
        if self.broker is not None:
            await self.crash_broker()

    @property
    def now(self):
        return self.clock.monotonic()

    def connect(self, address="test:1", link=None):
        """Return an app with its own connection. Every address leads to the site's broker."""
        link = link or self.link_type(self, is_released=False)
        # Clients draw in an order that varies between runs, so they must not share a generator.
        rng = random.Random(self.random.random())
        client = Client(
            Settings(address=address), InlineIo(self.clock), lambda: link, rng=rng.random
        )
        self._clients.append(client)
        app = Anvil()
        app.use_client(client)
        return app

    async def restart(self, outage_s):
        await self.stop_broker()
        await self.advance(outage_s)
        await self.start_broker()

    async def start_broker(self):
        self.engine = PromptEngine(self.store, self.broker_clock, held=True)
        broker = Inproc(self.engine, clock=self.broker_clock, timers=self.clock)
        await broker.start()
        self.broker, self.started_at = broker, self.now
        self.admin = Admin(Loopback(broker), timeout_s=60)

    async def stop_broker(self, meanwhile=None):
        """Stop the broker as its supervisor does. `meanwhile` is awaited one second after the
        broker's SIGTERM.
        """
        if meanwhile is not None:
            await self.engine.prepare_restart(self.period_s * 1_000)
            await self.advance(1)
            await meanwhile()
        self._note_periods()
        announcing = asyncio.create_task(self.broker.announce_restart(self.period_s * 1_000))
        await self.advance(1.1)
        await announcing
        await self.crash_broker()

    async def crash_broker(self, *, after_storing=False):
        """End the broker without a word to its workers, optionally just after it has stored the
        periods.
        """
        if after_storing:
            self._note_periods()
            await self.engine.prepare_restart(self.period_s * 1_000)
        broker, self.broker = self.broker, None
        await self.engine.stop()
        await run_until_idle()
        await broker.stop()

    async def start_worker(
        self, *, is_released=False, shutdown_s=SHUTDOWN_S, define=lambda app: None
    ):
        node = Node(self, is_released=is_released, shutdown_s=shutdown_s)
        define(node.app)
        self.nodes.append(node)
        await node.worker.start()
        await self.settle()
        return node

    async def add(self, seconds=3_600, name="work", group_id="", **policy):
        data = b"%d" % seconds
        spec = types.JobSpec(queue=QUEUE, name=name, data=data, group_id=group_id, policy=policy)
        response = await self.admin.add_job(jobs.AddJobRequest(job=spec))
        await self.settle()
        return response.job_id

    async def job(self, job_id):
        return (
            await self.admin.get_job(jobs.GetJobRequest(job_id=job_id, view=types.JOB_VIEW_FULL))
        ).job

    def active_tokens(self):
        return [
            token
            for (token,) in self.store.database.execute(
                f"SELECT token FROM jobs WHERE state = {State.ACTIVE:d}"
            )
        ]

    def note_start(self, job, node):
        held = [start for start in self.starts if start.job.id == job.id and start.is_held]
        if not all(start.may_overlap(job, self.clock.now_ms()) for start in held):
            self.overlaps.append(
                f"job {job.id} was redelivered at {self.now:.1f} while its worker still held it"
            )
        self.starts.append(Start(job, node, self.now, job.deadline))
        return self.starts[-1]

    async def settle(self):
        await run_until_idle()

    async def advance(self, seconds):
        """Move the clock, and run the timers of the workers and the broker in order."""
        await run_until_idle()
        end_ms = self.clock.now_ms() + round(seconds * 1_000)
        while (remaining_ms := end_ms - self.clock.now_ms()) > 0:
            if self.broker is None:
                self.broker_clock.advance(remaining_ms)
            else:
                self.engine.driver = asyncio.current_task()
                await self.engine.advance(self.broker_clock.limit_step(remaining_ms))
            await run_until_idle()

    def _note_periods(self):
        for node in self.nodes:
            link = node.link
            # The broker never learns that a worker is stopping if their stream is cut.
            if link.has_session and not link.is_released:
                period_s = min(self.period_s, link.stops_at - self.now)
                for token in link.tokens:
                    self.periods_s[token] = max(period_s, self.periods_s.get(token, 0))
