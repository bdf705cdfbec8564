"""A schema that is restored from a dump follows rule 8.2, whether or not a broker is running."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from anvilmq_broker.domain.errors import Fenced
from anvilmq_broker.domain.messages.jobs import GetJob
from anvilmq_broker.domain.messages.maintenance import ResumeBroker
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.lifecycle.leadership import CONFIRM_INTERVAL_MS
from tests.e2e.postgres.nodes import ADD, CLAIM, TIMEOUT_MS, Node
from tests.support import bundles, postgres
from tests.support.clock import FakeClock
from tests.support.rules import rule

HOUR_MS = 3_600_000


class Site:
    """A leader with one active job and a schedule, and a dump of its database."""

    def __init__(self, directory, cleanup, clock):
        self.url, self.clock = self.create_database(), clock
        self._dump, self._cleanup = directory / "dump", cleanup
        self.leader = self.node().serve()
        self.leader.call(ADD)
        (self.job,) = self.leader.call(CLAIM).deliveries
        spec = SchedulerSpec(every_ms=HOUR_MS, job=bundles.new_job("ticks"))
        self.leader.call(UpsertScheduler("hourly", spec))
        postgres.server().run_client(
            "pg_dump", self.url, "--format=custom", "--file", self._dump
        ).check_returncode()

    def create_database(self):
        return f"{postgres.server().create_database()}?options=-csearch_path%3Djobs"

    def node(self):
        postgres.server().run_client(
            "psql", self.url, "-c", "CREATE SCHEMA IF NOT EXISTS jobs"
        ).check_returncode()
        return Node(self.url, self.clock, self._cleanup)

    def restore(self):
        flags = ("--clean", "--if-exists", "--single-transaction")
        postgres.server().run_client("pg_restore", self.url, *flags, self._dump).check_returncode()

    def finish_restore(self, *flags):
        command = [Path(sys.executable).with_name("anvilmq-broker"), "finish-restore", *flags]
        environment = os.environ | {"ANVILMQ_POSTGRES_URL": self.url}
        result = subprocess.run(command, env=environment, capture_output=True, text=True)
        return result.returncode, json.loads(result.stderr.splitlines()[-1])["reason"]

    def outcome(self):
        """Start another leader, and return the job's state and whether the schedule made up for
        missed ticks.
        """
        leader = self.node().serve()
        job = leader.call(GetJob(bundles.ref(self.job))).job
        return State(job.state), bool(
            leader.db.execute("SELECT 1 FROM jobs WHERE scheduler = 'hourly'")
        )


@pytest.fixture
def site(tmp_path):
    with ExitStack() as cleanup:
        # The command uses the real clock, so the schedule starts in the past.
        yield Site(tmp_path, cleanup, FakeClock(1_700_000_000_000))


@pytest.mark.parametrize("request_kind", ["write", "query"])
def test_leader_stops_when_its_database_returns_to_an_earlier_state(site, request_kind):
    site.leader.call(ADD)
    site.leader.db.execute("UPDATE engine SET seq = seq - 1")
    site.clock.advance(CONFIRM_INTERVAL_MS if request_kind == "query" else 0)
    with pytest.raises(Fenced, match="restored"):
        site.leader.call(ADD if request_kind == "write" else GetQueue(bundles.QUEUE))


def test_idle_leader_stops_when_its_schema_is_replaced(site):
    site.restore()
    site.clock.advance(CONFIRM_INTERVAL_MS)
    with pytest.raises(Fenced, match="restored"):
        site.leader.call(GetQueue(bundles.QUEUE))


def test_standby_that_wins_a_replaced_schema_can_be_evicted(site):
    standby = site.node().join()
    site.restore()
    standby.lead()
    assert site.node().join().watch(TIMEOUT_MS)


@rule("8.2")
def test_next_leader_finishes_a_restore_in_place_once(site):
    site.restore()
    site.clock.advance(2 * HOUR_MS)
    leader = site.node().serve()
    assert not leader.db.execute("SELECT 1 FROM jobs WHERE scheduler = 'hourly'")
    assert leader.call(CLAIM).deliveries == []
    assert leader.call(ResumeBroker()).resumed
    (job,) = leader.call(CLAIM).deliveries
    assert (bundles.ref(job), job.attempt) == (bundles.ref(site.job), 1)
    leader.db.close()
    site.clock.advance(2 * HOUR_MS)
    assert site.outcome() == (State.ACTIVE, True)


@rule("8.2")
@pytest.mark.parametrize(
    ("finished", "expected"), [(True, (State.WAITING, False)), (False, (State.ACTIVE, True))]
)
def test_dump_in_another_database_is_a_move_unless_the_restore_is_finished(
    site, finished, expected
):
    site.url = site.create_database()
    site.restore()
    if finished:
        assert [site.finish_restore("--no-hold") for _ in range(2)] == [(0, "RestoreFinished")] * 2
    ((stored_ms,),) = site.node().join().db.execute("SELECT now_ms FROM engine")
    site.clock.set_wall(max(stored_ms, site.clock.wall_ms() + 2 * HOUR_MS))
    assert site.outcome() == expected


@rule("8.7")
def test_hold_lasts_through_a_failover_until_a_leader_resumes(site):
    site.url = site.create_database()
    site.restore()
    assert [site.finish_restore(), site.finish_restore("--no-hold")] == [(0, "RestoreFinished")] * 2
    site.node().serve().db.close()
    leader = site.node().serve()
    assert leader.call(CLAIM).deliveries == []
    assert leader.call(ResumeBroker()).resumed
    assert [bundles.ref(job) for job in leader.call(CLAIM).deliveries] == [bundles.ref(site.job)]


def test_finishing_a_restore_rejects_a_running_broker_and_an_empty_database(site):
    assert site.finish_restore() == (1, "DatabaseInUse")
    site.url = site.create_database()
    database = site.node().join().db
    assert site.finish_restore() == (78, "SourceMissing")
    assert database.schema_version() == 0
