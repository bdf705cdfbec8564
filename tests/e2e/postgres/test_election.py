"""The rules of election and fencing, on a real server with a fake clock."""

from contextlib import ExitStack

import pytest

from anvilmq_broker.domain.errors import Fenced, StartupError, StoreError
from anvilmq_broker.domain.messages.attempts import Renew, Settle
from anvilmq_broker.domain.messages.jobs import GetJob
from anvilmq_broker.domain.messages.queues import GetQueue
from anvilmq_broker.engine.lifecycle.leadership import CONFIRM_INTERVAL_MS
from anvilmq_broker.store.db.postgres.election import STARTUP_TIMEOUT_FACTOR
from tests.e2e.kubernetes.waiting import wait_until
from tests.e2e.postgres.nodes import ADD, CLAIM, LEASE_MS, TIMEOUT_MS, Node
from tests.support import bundles, postgres
from tests.support.clock import FakeClock


@pytest.fixture
def clock():
    return FakeClock()


@pytest.fixture
def node(url, clock):
    with ExitStack() as cleanup:
        yield lambda **fields: Node(url, clock, cleanup, **fields)


@pytest.fixture
def takeover(node):
    """A leader that has lost the lock without noticing, its successor, and a job that was active at
    the time.
    """
    deposed = node().serve()
    deposed.call(ADD)
    (job,) = deposed.call(CLAIM).deliveries
    deposed.db.execute("SELECT pg_advisory_unlock_all()")
    return deposed, node().serve(), job


def test_deposed_leader_cannot_write(takeover):
    deposed, _, job = takeover
    with pytest.raises(Fenced):
        deposed.call(Settle([bundles.complete(job)]))
    assert deposed.frames == []


@pytest.mark.parametrize("kind", ["renewal", "query"])
def test_deposed_leader_stops_answering_requests_that_write_nothing(takeover, clock, kind):
    deposed, _, job = takeover
    clock.advance(CONFIRM_INTERVAL_MS)
    with pytest.raises(Fenced):
        deposed.call(Renew([bundles.lease(job)]) if kind == "renewal" else GetQueue(bundles.QUEUE))
    assert deposed.frames == []


def test_successor_honours_the_last_renewal_of_the_deposed_leader(takeover, clock):
    deposed, successor, job = takeover
    clock.advance(CONFIRM_INTERVAL_MS - 1)
    assert deposed.call(Renew([bundles.lease(job)])).interrupts == []
    assert (
        successor.call(GetJob(bundles.ref(job))).job.lease_expires_at_ms
        >= clock.wall_ms() + LEASE_MS
    )


@pytest.mark.parametrize(
    "last_statement", ["SELECT 1", "BEGIN; LOCK TABLE engine, meta, anvilmq_schema"]
)
def test_leader_is_evicted_only_after_a_full_timeout_of_silence(node, last_statement):
    leader, standby = node().join().lead(), node().join()
    assert not standby.watch(TIMEOUT_MS - 1)
    leader.db.execute(f"SELECT pg_sleep(0.002); {last_statement}")
    assert not standby.watch(TIMEOUT_MS - 1)
    assert standby.watch(1)
    assert standby.lead().election.leader.epoch == 2
    with pytest.raises(StoreError):
        leader.election.confirm(0)


def test_leader_that_waits_for_the_database_is_not_evicted(node):
    leader, standby = node().join().lead(), node().join()
    standby.db.execute("SELECT pg_advisory_lock(1)")
    leader.db.connection.pgconn.send_query(b"SELECT pg_advisory_lock(1)")
    wait_until(
        lambda: standby.db.execute("SELECT 1 FROM pg_locks WHERE NOT granted"),
        "the statement is blocked",
    )
    assert not standby.watch(100 * TIMEOUT_MS)


@pytest.mark.parametrize("inherits", ["INHERIT", "NOINHERIT"])
def test_frozen_leader_is_evicted_when_the_login_switches_to_another_role(url, clock, inherits):
    login = f"rotated_{inherits.lower()}"
    postgres.server().execute(
        f"CREATE ROLE {login} LOGIN {inherits} PASSWORD '{postgres.PASSWORD}' IN ROLE broker;"
        f"ALTER ROLE {login} SET role = broker"
    )
    with ExitStack() as cleanup:
        leader, standby = (
            Node(url.replace("broker", login), clock, cleanup).join() for _ in range(2)
        )
        leader.lead()
        wait_until(lambda: standby.watch(TIMEOUT_MS), "the leader is evicted", 5)
        assert standby.lead().election.leader.epoch == 2


@pytest.mark.parametrize(
    ("login", "grants", "evicts"),
    [
        ("stranger", "", False),
        ("observer", ", pg_read_all_stats", False),
        ("administrator", ", pg_read_all_stats, pg_signal_backend", True),
    ],
)
def test_standby_with_another_login_reports_if_it_cannot_evict_the_leader(
    url, clock, login, grants, evicts
):
    postgres.server().execute(
        f"CREATE ROLE {login}_leader LOGIN PASSWORD '{postgres.PASSWORD}' IN ROLE broker;"
        f"ALTER ROLE {login}_leader SET role = broker;"
        f"CREATE ROLE {login} LOGIN PASSWORD '{postgres.PASSWORD}' IN ROLE broker{grants}"
    )
    with ExitStack() as cleanup:
        Node(url.replace("broker", f"{login}_leader"), clock, cleanup).join().lead()
        standby = Node(url.replace("broker", login), clock, cleanup).join()
        assert any(standby.watch(TIMEOUT_MS) for _ in range(5)) == evicts
        assert standby.election.cannot_evict != evicts


def test_engine_that_is_still_starting_gets_a_longer_timeout(node):
    assert node().join().election.poll()
    standby = node().join()
    assert not standby.watch(STARTUP_TIMEOUT_FACTOR * TIMEOUT_MS - 1)
    assert standby.watch(1)


def test_lock_holder_that_is_not_an_engine_is_never_evicted(store, node):
    assert not node().join().watch(100 * TIMEOUT_MS)


def test_repeated_evictions_double_the_timeout_up_to_a_limit(node):
    node().join().lead()
    for factor in (1, 1, 2, 4, 4):
        standby = node().join()
        assert not standby.watch(factor * TIMEOUT_MS - 1)
        assert standby.watch(1)
        standby.lead()


def test_eviction_counts_when_the_evicted_session_is_slow_to_exit(node):
    leader, standby = node().join().lead(), node().join()
    leader.db.execute("CREATE TEMPORARY TABLE scratch ()")
    ((table,),) = leader.db.execute("SELECT pg_my_temp_schema()::regnamespace::text || '.scratch'")
    with postgres.server().connect() as admin, admin.transaction():
        # A session drops its temporary tables before it releases its locks, so this delays its
        # exit.
        admin.execute(f"LOCK {table} IN ACCESS SHARE MODE")
        assert standby.watch(TIMEOUT_MS)
        wait_until(
            lambda: standby.db.execute("SELECT 1 FROM pg_locks WHERE NOT granted"),
            "the session is exiting",
        )
        assert not standby.election.poll()
    assert standby.lead().election.leader.evictions == 1


@pytest.mark.parametrize(
    ("build", "generation", "keeps_leading"), [("v2", 2, False), ("v2", 1, True), ("v1", 2, True)]
)
def test_leader_hands_over_only_to_a_newer_incompatible_build(
    node, build, generation, keeps_leading
):
    leader = node().join().lead()
    assert not node(build=build, generation=generation).join().election.poll()
    assert leader.election.confirm(0) == keeps_leading


def test_older_replica_competes_again_once_the_handover_request_expires(node):
    leader, older = node().join().lead(), node().join()
    node(build="v2", generation=2).join().election.poll()
    leader.db.execute("SELECT pg_advisory_unlock_all()")
    assert not older.election.poll()
    older.db.execute(
        "UPDATE meta SET value = jsonb_set(value::jsonb, '{expires_ms}', '0') WHERE key = 'handover'"
    )
    assert older.election.poll()


def test_replica_follows_a_compatible_leader_on_a_newer_schema_but_never_leads(node):
    leader, older = node().join().lead(), node().join()
    leader.db.set_schema_version(999)
    assert not older.watch(100 * TIMEOUT_MS)
    assert older.election.leader == leader.election.leader
    postgres.server().execute(
        f"SELECT pg_terminate_backend({leader.election.leader.backend_pid}, 30000)"
    )
    with pytest.raises(StartupError, match="has schema 999"):
        older.election.poll()


def test_connection_that_a_standby_loses_is_reported_as_an_outage(node):
    standby = node().join()
    postgres.server().execute(
        f"SELECT pg_terminate_backend({standby.db.connection.info.backend_pid}, 30000)"
    )
    with pytest.raises(StoreError) as caught:
        standby.election.poll()
    assert standby.db.startup_error(caught.value).reason == "database_unreachable"
