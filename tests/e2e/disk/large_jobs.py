"""An application whose payloads and results reach the size limit, and a record of what it saw."""

import asyncio
import random
from collections import defaultdict

from anvilmq import Anvil, Fail, Graph, Job, errors, fixed
from anvilmq.graphs import item

MAX_BYTES = (1 << 20) - 64
KEY_BYTES = 16
QUEUES = ("failing", "expiring", "results", "kept", "flaky", "loops", "dead")
_FILLER = random.Random(0).randbytes(MAX_BYTES)


def _key_of(payload):
    return payload[:KEY_BYTES].decode().strip()


class LargeJobs:
    """Each job has a unique key, which is also its idempotency key and the start of its payload.

    Attributes:
        acknowledged: The queue and ID of each job whose add succeeded, by key.
        runs: The IDs of the jobs that ran with each key.
        letters: The IDs of the dead letters with each key, and the job that each one reports.
        is_repaired: Whether the jobs of "flaky" succeed.
    """

    def __init__(self, url, rng):
        self.app = app = Anvil(url)
        self.acknowledged = {}
        self.runs = defaultdict(set)
        self.letters = defaultdict(dict)
        self.loops = []
        self.is_repaired = False
        self._rng = rng
        self._payload_sizes = {}

        def run(job, payload):
            self.runs[_key_of(payload)].add(job.id)
            return _FILLER[: self._size()]

        @app.job(queue="failing", max_attempts=2, backoff=fixed("10ms"), max_stalled=100)
        async def failing(job: Job, payload: bytes) -> None:
            run(job, payload)
            raise ValueError("this release cannot read it")

        @app.job(queue="results", max_stalled=100)
        async def results(job: Job, payload: bytes) -> bytes:
            return run(job, payload)

        @app.job(queue="kept", keep_completed=100_000, retain_completed="24h", max_stalled=100)
        async def kept(job: Job, payload: bytes) -> bytes:
            return run(job, payload)

        @app.job(queue="flaky", max_stalled=100)
        async def flaky(job: Job, payload: bytes) -> bytes:
            if not self.is_repaired:
                raise Fail("the service is down")
            return run(job, payload)

        @app.job(queue="loops", max_stalled=100)
        async def page(job: Job, key: str) -> str:
            self.runs[key].add(job.id)
            return "x" * 250_000

        @app.job(queue="loops", max_stalled=100)
        async def finish(job: Job, key: str) -> None:
            self.runs[key].add(job.id)

        @app.job(queue="dead", name="report", max_stalled=100)
        async def report(job: Job, payload: bytes) -> None:
            key = _key_of(payload)
            is_whole = payload == self._payload(key)
            self.letters[key][job.id] = job.headers["anvilmq-failed-id"] if is_whole else "damaged"

        self._handlers = {"failing": failing, "results": results, "kept": kept, "flaky": flaky}
        self._handlers["expiring"] = app.ref("expiring", "late")
        self._page, self._finish = page, finish

    async def configure(self):
        letters = {"dead_letter_queue": "dead", "dead_letter_job": "report"}
        await self.app.queue("failing").update(**letters)
        await self.app.queue("expiring").update(**letters, dead_letter_expired=True)
        for queue in set(QUEUES) - {"failing", "expiring"}:
            await self.app.queue(queue).update(max_failed=100_000)

    async def add(self, queue, count, *, large=True, **options):
        """Add jobs, eight at a time. Stop when the disk is full, and return whether it was."""
        for first in range(0, count, 8):
            adds = [self._add_one(queue, large, options) for _ in range(min(8, count - first))]
            if not all(await asyncio.gather(*adds)):
                return True
        return False

    async def add_loop(self, items):
        """Add a graph whose loop's results are far too large for one transaction."""
        name = f"loop-{len(self.loops)}"
        keys = [f"{name}-{index}" for index in range(items)]
        graph = Graph(name, idempotency_key=name)
        pages = graph.step("pages", self._page, item, for_each=keys)
        graph.step("finish", self._finish, name, depends_on=[pages])
        if await self._until_answered(lambda: self.app.add_flow(graph)):
            self.loops.append([*keys, name])

    def faults(self):
        """Return the acknowledged jobs and the dead letters that were lost or doubled."""
        faults = []
        for key, (queue, job_id) in self.acknowledged.items():
            expected_runs = set() if queue == "expiring" else {job_id}
            if self.runs[key] != expected_runs:
                faults.append(f"{key} ({job_id}) in {queue} ran as {self.runs[key]}")
            expected_letters = [job_id] if queue in ("failing", "expiring") else []
            if list(self.letters[key].values()) != expected_letters:
                faults.append(f"{key} ({job_id}) in {queue} has the letters {self.letters[key]}")
        steps = [key for keys in self.loops for key in keys]
        return faults + [
            f"{key} ran as {self.runs[key]}" for key in steps if len(self.runs[key]) != 1
        ]

    async def _add_one(self, queue, large, options):
        key = f"job-{len(self._payload_sizes)}"
        self._payload_sizes[key] = self._size() if large else KEY_BYTES
        add = self._handlers[queue].add
        handle = await self._until_answered(
            lambda: add(self._payload(key), idempotency_key=key, **options)
        )
        if handle is not None:
            self.acknowledged[key] = queue, handle.id
        return handle is not None

    async def _until_answered(self, call):
        """Repeat a keyed request through restarts. Return None if the disk is full."""
        async with asyncio.timeout(300):
            while True:
                try:
                    return await call()
                except errors.StorageFull:
                    return None
                except errors.Unavailable, errors.Overloaded, errors.DeadlineExceeded:
                    await asyncio.sleep(0.5)

    def _size(self):
        return self._rng.choice([MAX_BYTES, MAX_BYTES, self._rng.randrange(KEY_BYTES, MAX_BYTES)])

    def _payload(self, key):
        return key.ljust(KEY_BYTES).encode() + _FILLER[KEY_BYTES : self._payload_sizes[key]]
