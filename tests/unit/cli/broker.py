"""Runs a FaultyTransport on a background thread, because each CLI command starts its own event
loop.
"""

import asyncio
import threading
from collections import defaultdict, deque

from anvilmq_broker.gateway.methods import METHODS
from tests.support.faulty_transport import FaultyTransport, run_until_idle

NOW_MS = 1_900_000_000_000
"""2030-03-17T17:46:40Z."""


class Broker:
    """Serves as the CLI's transport and clock, and lets a test act as a producer or worker."""

    def __enter__(self):
        self._loop = asyncio.SelectorEventLoop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._transport = transport = self._run(FaultyTransport(NOW_MS).__aenter__())
        self.inject, self.requests, self.calls = (
            transport.inject,
            transport.requests,
            transport.calls,
        )
        self.now_ms, self.monotonic = transport.clock.now_ms, transport.clock.monotonic
        self._actions = defaultdict(deque)
        return self

    def __exit__(self, *exc_info):
        self._run(self._transport.__aexit__(*exc_info))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    def before(self, name, *actions):
        """Run one action before each of the CLI's next requests of an RPC. None does nothing."""
        self._actions[name].extend(actions)

    def advance(self, seconds):
        self._run(self._transport.advance(seconds))

    def call(self, rpc, **fields):
        """Call an RPC without recording it or injecting faults."""
        path = next(path for path in METHODS if path.endswith(f"/{rpc}"))
        return self._run(self._transport.broker.unary(path, METHODS[path].request(**fields)))

    def add(self, queue="mail", name="send", **fields):
        return self.call("AddJob", job={"queue": queue, "name": name, **fields}).job_id

    def add_failed(self, queue="mail", **fields):
        job_id = self.add(queue, policy={"max_attempts": 1}, **fields)
        self.fail(self.claim(queue))
        return job_id

    def job(self, job_id):
        return self.call("GetJob", job_id=job_id).job

    def jobs(self):
        return list(self.call("ListJobs", oldest_first=True, view="JOB_VIEW_FULL").jobs)

    def claim(self, queue="mail"):
        (delivery,) = self.call(
            "ClaimJobs", worker={"worker_id": "w1"}, queues=[queue], max_jobs=1
        ).deliveries
        return {"job_id": delivery.job_id, "lease_token": delivery.lease_token}

    def log(self, lease, *lines):
        self.call(
            "AppendJobLogs",
            **lease,
            lines=[{"at_ms": self.now_ms(), "level": "info", "line": line} for line in lines],
        )

    def block(self, lease, reason, message):
        self.call("ReportProgress", **lease, blocked={"reason": reason, "message": message})

    def settle(self, lease, outcome, **fields):
        assert not self.call(
            "SettleJobs", settlements=[{**lease, "outcome": f"SETTLE_OUTCOME_{outcome}", **fields}]
        ).errors

    def complete(self, lease, result=b'{"ok":true}', **fields):
        self.settle(lease, "COMPLETE", result=result, **fields)

    def fail(self, lease, message="no such image", **fields):
        self.settle(lease, "FAIL", error={"type": "ValueError", "message": message}, **fields)

    async def sleep(self, seconds):
        self.advance(seconds)

    async def unary(self, method, request, *, timeout_s):
        actions = self._actions[method.path.rpartition("/")[2]]
        if actions and (action := actions.popleft()):
            action()
        # Yield to the CLI's loop so that a pending Ctrl-C takes effect here.
        await asyncio.sleep(0)
        return self._run(self._forward(method, request, timeout_s))

    async def stream(self, method, requests):
        responses = self._transport.stream(method, requests)

        async def wait(awaitable):
            return await awaitable

        try:
            while True:
                yield self._run(wait(anext(responses)))
        finally:
            self._run(wait(responses.aclose()))

    async def _forward(self, method, request, timeout_s):
        response = asyncio.create_task(self._transport.unary(method, request, timeout_s=timeout_s))
        await run_until_idle()
        if not response.done():
            await self._transport.advance(getattr(request, "wait_ms", 0) / 1_000)
        return await response

    def _run(self, coroutine):
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(60)
