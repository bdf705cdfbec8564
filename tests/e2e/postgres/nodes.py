"""Engines that take part in an election."""

import socket
from contextlib import closing

from structlog.testing import capture_logs

from anvilmq_broker.app.control import ControlChannel
from anvilmq_broker.domain.leadership import Candidate
from anvilmq_broker.domain.messages.adding import AddJobs
from anvilmq_broker.domain.messages.attempts import Claim
from anvilmq_broker.engine.lifecycle.leadership import Leadership
from anvilmq_broker.engine.loop import Engine
from anvilmq_broker.engine.metrics.telemetry import Telemetry
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.server import InprocHub
from anvilmq_broker.store.db.postgres.database import PostgresDatabase
from anvilmq_broker.store.db.postgres.election import Election
from anvilmq_broker.store.store import SqlStore
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import bundles
from tests.support.rng import SeededRandom

TIMEOUT_MS = 3_000
LEASE_MS = 10_000
ADD = AddJobs([bundles.new_job(policy=bundles.policy(lease_ms=LEASE_MS))])
CLAIM = Claim(bundles.identity(), [bundles.QUEUE], 1)


class Node:
    """A replica that a test drives step by step, either through `election` or as a whole engine
    with `serve`.
    """

    def __init__(self, url, clock, cleanup, build="v1", generation=1):
        self.db = cleanup.enter_context(closing(PostgresDatabase(url)))
        self._store = SqlStore(self.db, rng=SeededRandom())
        self._clock, self._cleanup = clock, cleanup
        self._candidate = Candidate("it's \\ 100%", "instance", build, generation, "127.0.0.1")
        self.election = Election(self.db, self._candidate, TIMEOUT_MS, clock)
        self.frames = []

    def join(self):
        self.election.join()
        return self

    def lead(self):
        wait_until(self.election.poll, "the lock is free")
        self._store.start()
        self.election.announce(self._store.cache.epoch)
        return self

    def watch(self, duration_ms):
        """Observe the lock holder for some time, and return whether this node evicted it."""
        # A session reports that it is waiting just after it has sent its last response.
        running = (
            "SET LOCAL ROLE NONE; "
            "SELECT 1 FROM pg_stat_activity WHERE usename = user AND pid <> pg_backend_pid() AND wait_event IS NULL"
        )
        wait_until(lambda: not self.db.execute(running), "the other sessions are waiting")
        with capture_logs() as logs:
            assert not self.election.poll()
            self._clock.advance(duration_ms)
            assert not self.election.poll()
        return any(entry["event"] == "leader_evicted" for entry in logs)

    def serve(self):
        control, _ = map(self._cleanup.enter_context, socket.socketpair())
        control.setblocking(False)
        leadership = Leadership(
            self._store, self._candidate, ControlChannel(control), self._clock, TIMEOUT_MS
        )
        self._hub = InprocHub(b"", lambda: None)
        self._engine = Engine(self._store, self._hub, self._clock, Telemetry())
        self._engine.start(leadership.acquire(0))
        leadership.announce(self._engine)
        self._peer = self._hub.connect(self.frames.append)
        self._engine.step()
        return self

    def call(self, message):
        self.frames.clear()
        self._hub.feed(self._peer, link.encode(1, message))
        self._engine.step()
        return link.decode_reply(self.frames[0][link.LENGTH.size :])[1]
