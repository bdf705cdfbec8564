"""Drives the engine's loop."""

from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.workers import AddCredit, Deliveries, OpenSession, Pool
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import InprocHub, InprocPeer
from anvilmq_broker.store.memory import MemoryStore
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom


class LateHub(InprocHub):
    """A hub whose `poll` returns `overslept_ms` late."""

    def __init__(self, clock: FakeClock) -> None:
        super().__init__(b"", lambda: None)
        self._clock = clock
        self.overslept_ms = 0

    def poll(self, wait_ms: float | None) -> None:
        self._clock.advance(self.overslept_ms)


class LoopHarness:
    """An engine with one peer, which the test runs one iteration at a time."""

    linger_ms = 0
    commit_interval_ms = 0

    def __init__(self, clock: FakeClock | None = None) -> None:
        self.clock = clock or FakeClock()
        self.hub = LateHub(self.clock)
        self.store = MemoryStore(rng=SeededRandom())
        self.engine = Engine(
            self.store,
            self.hub,
            self.clock,
            Telemetry(),
            linger_ms=self.linger_ms,
            commit_interval_ms=self.commit_interval_ms,
        )
        self.engine.start(self.store.start())
        self._splitter = link.Splitter()
        self.resume: list[tuple[int, link.Reply]] = []
        self.peer: InprocPeer = self.hub.connect(self._receive)

    def send(self, message: link.Message, call: int = 0) -> None:
        """Send a message to the engine."""
        self.hub.feed(self.peer, link.encode(call, message))

    def worker(self, credit: int, *queues: str) -> None:
        """Connect a worker and grant credit."""
        self.send(OpenSession(1, bundles.identity(), [Pool(1, list(queues or (bundles.QUEUE,)))]))
        self.send(AddCredit(1, [(1, credit)]))

    def delivered(self) -> list[Delivery]:
        """The jobs delivered so far."""
        return [
            item
            for _, reply in self.resume
            if isinstance(reply, Deliveries)
            for item in reply.deliveries
        ]

    def _receive(self, data: bytes) -> None:
        self.resume += [link.decode_reply(payload) for payload in self._splitter.feed(data)]
