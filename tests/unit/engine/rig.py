"""A test harness that runs the engine on a manual clock and simulates gateways and workers."""

from types import TracebackType
from typing import Any, Self

from anvilmq_broker import metrics
from anvilmq_broker.domain import errors
from anvilmq_broker.domain.commands import Command, Notice
from anvilmq_broker.domain.messages.adding import AddedJobs, AddJobs, NewJob
from anvilmq_broker.domain.messages.attempts import (
    Delivery,
    Interrupt,
    Renew,
    Renewed,
    Settle,
    Settled,
    Settlement,
    WorkerIdentity,
)
from anvilmq_broker.domain.messages.common import JobRef, LeaseRef
from anvilmq_broker.domain.messages.jobs import GetJob, JobFound, JobRecord
from anvilmq_broker.domain.messages.workers import (
    AddCredit,
    CloseSession,
    Deliveries,
    DrainSession,
    Interrupts,
    ListWorkers,
    OpenSession,
    Pool,
    WorkerPage,
    WorkerRecord,
)
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.inproc import InprocBroker, InprocEngine
from anvilmq_broker.store.memory import MemoryStore
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import refs


class Worker:
    """A simulated worker session. Messages from the engine are collected in `notices`."""

    def __init__(
        self, broker: InprocBroker, session: int, worker_id: str, pools: list[Pool]
    ) -> None:
        self.broker = broker
        self.session = session
        self.identity = WorkerIdentity(worker_id)
        self.pools = pools
        self.notices: list[Notice] = []

    def open(self, *resume: LeaseRef, **capabilities: bool) -> Self:
        message = OpenSession(self.session, self.identity, self.pools, list(resume), **capabilities)
        self.broker.attach(message, self.notices.append)
        return self

    def credit(self, jobs: int, pool: int = 1) -> Self:
        self.broker.attach(AddCredit(self.session, [(pool, jobs)]))
        return self

    def drain(self, *pools: int) -> None:
        self.broker.attach(DrainSession(self.session, list(pools)))

    def close(self) -> None:
        self.broker.attach(CloseSession(self.session))

    @property
    def deliveries(self) -> list[Delivery]:
        """All jobs delivered to this worker so far."""
        return [item for notice in self.of(Deliveries) for item in notice.deliveries]

    @property
    def interrupts(self) -> list[Interrupt]:
        """All interrupts received since the session opened."""
        return [item for notice in self.of(Interrupts) for item in notice.interrupts]

    def of(self, kind: type[Any]) -> list[Any]:
        """Return the notices of the given type."""
        return [notice for notice in self.notices if isinstance(notice, kind)]


class Rig:
    """An async context manager that provides a running engine and one gateway connection."""

    def __init__(self, store: SqlStore | None = None, renderer=None) -> None:
        self.clock = FakeClock()
        self.store = store or MemoryStore(rng=SeededRandom())
        self.engine = InprocEngine(self.store, self.clock, held=True, renderer=renderer)
        self._sessions = 0

    async def __aenter__(self) -> Self:
        await self.engine.start()
        self.broker = await self.engine.connect()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.broker.close()
        await self.engine.stop()

    def worker(
        self, worker_id: str = bundles.WORKER, *queues: str, broker: InprocBroker | None = None
    ) -> Worker:
        """Create an unconnected worker with one pool. Pass `broker` to use a different gateway
        connection.
        """
        self._sessions += 1
        pools = [Pool(1, list(queues or (bundles.QUEUE,)), 10)]
        return Worker(broker or self.broker, self._sessions, worker_id, pools)

    async def working(
        self, credit: int = 10, worker_id: str = bundles.WORKER, *queues: str
    ) -> Worker:
        """Create a worker, connect it and grant credit."""
        worker = self.worker(worker_id, *queues).open()
        if credit:
            worker.credit(credit)
        await self.engine.settle()
        return worker

    async def send(self, command: Command) -> Any:
        """Run a command that must succeed, and return its result."""
        outcome = await self.broker.submit(command)
        assert not isinstance(outcome, errors.Rejection), outcome
        await self.engine.settle()
        return outcome

    async def add(self, *jobs: NewJob) -> list[JobRef]:
        """Add the jobs atomically."""
        added = await self.broker.submit(AddJobs(list(jobs)))
        assert isinstance(added, AddedJobs), added
        await self.engine.settle()
        return refs(added, len(jobs))

    async def add_one(self, **fields: Any) -> JobRef:
        """Add one job with the given fields."""
        return (await self.add(bundles.new_job(**fields)))[0]

    async def settle(self, *items: Settlement) -> Settled:
        settled = await self.broker.submit(Settle(list(items)))
        assert isinstance(settled, Settled), settled
        await self.engine.settle()
        return settled

    async def renew(self, *deliveries: Delivery, worker_id: str = "") -> list[Interrupt]:
        """Renew the leases and return any interrupts."""
        renewed = await self.broker.submit(
            Renew([bundles.lease(item) for item in deliveries], worker_id)
        )
        assert isinstance(renewed, Renewed), renewed
        return renewed.interrupts

    async def job(self, ref: JobRef) -> JobRecord:
        """Return the job, including the reason why it is waiting."""
        response = await self.broker.query(GetJob(ref, wait=True))
        assert isinstance(response, JobFound), response
        return response.job

    async def state(self, ref: JobRef) -> State:
        """Return the job's stored state."""
        return State((await self.job(ref)).state)

    async def workers(self, **fields: Any) -> list[WorkerRecord]:
        page = await self.broker.query(ListWorkers(**fields))
        assert isinstance(page, WorkerPage), page
        return page.workers

    def metric(self, name: str, *labels: str) -> float:
        """Return a sample's value, or 0 if it is absent. For a histogram, return the number of
        observations.
        """
        for family in self.engine.snapshot():
            if family.name == name:
                return sum(
                    _value(sample) for sample in family.samples if tuple(sample.labels) == labels
                )
        raise AssertionError(f"no metric {name}")


def _value(sample: metrics.Sample) -> float:
    return float(sum(sample.buckets)) if sample.buckets else sample.value
