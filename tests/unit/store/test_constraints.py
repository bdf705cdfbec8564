"""Each schema constraint and invariant check is tested by violating it."""

import re
from typing import Final

import pytest

from anvilmq_broker.domain.errors import Constraint, StartupError
from anvilmq_broker.store import invariants
from anvilmq_broker.store.db import statements
from anvilmq_broker.store.db.sqlite.connection import Connection
from anvilmq_broker.store.store import SqlStore
from tests.support.bundles import complete, fail, new_job, policy
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.unit.store.conftest import OpenStore
from tests.unit.store.constraints import CHECKS, OTHERS, populate

INVARIANT_VIOLATIONS: Final = {
    "structural_two_active_in_solo_group": """
        DROP INDEX jobs_group_one_active; UPDATE jobs SET group_id = 'g', order_key = 1, solo = 1 WHERE state = 3""",
    "structural_active_without_token": "UPDATE jobs SET token = NULL WHERE state = 3",
    "structural_edge_without_job": "INSERT INTO edges (parent_id, child_id, key, policy) VALUES (1, 777, 'k', 1)",
    "structural_singleton_without_holder": "UPDATE receipts SET singleton = 1, job_id = 777",
    "structural_scheduler_without_spec": "DELETE FROM scheduler_specs",
    "lost_payloads": "DELETE FROM job_bodies WHERE job_id = 1",
    "derived_group_counts_differ": "INSERT INTO group_counts VALUES (18, 1)",
    "derived_group_members_differ": "INSERT INTO groups (queue_id, group_id, members) VALUES (1, 'g', 1)",
    "derived_group_head_misplaced": """
        UPDATE jobs SET group_id = 'g', order_key = 1, ready_at = NULL, ready_seq = NULL WHERE state = 1;
        INSERT INTO groups (queue_id, group_id, members) SELECT 1, 'g', count(*) FROM jobs WHERE state = 1""",
    "derived_counts_differ": "INSERT INTO counts VALUES (99 * 16 + 1, 5)",
    "derived_history_sizes": "UPDATE ticks SET is_old = 1",
    "derived_tick_open_runs": "UPDATE ticks SET open_runs = 5",
    "derived_pending_differs": "UPDATE jobs SET pending = 1 WHERE state = 3",
    "derived_old_failure_not_failed": "INSERT INTO old_failures VALUES (999, 1, 0, 1)",
    "derived_records_without_job": "INSERT INTO job_logs VALUES (999, 1, 0, 'info', 1, 'line')",
    "derived_pinned_without_parent": "UPDATE jobs SET pinned = 1 WHERE state = 1",
    "derived_held_by_ended_child": """INSERT INTO edges (parent_id, child_id, key, policy)
        SELECT 1, id, 'k', 1 FROM jobs WHERE state = 6""",
    "derived_held_job_without_graph": """
        UPDATE jobs SET state = 4, pending = 1, traits = 2 << 24, ready_at = NULL, ready_seq = NULL WHERE state = 1""",
    "derived_waiting_not_queued": "UPDATE jobs SET ready_at = NULL, ready_seq = NULL WHERE state = 1",
    "derived_receipt_of_open_job_expires": "UPDATE receipts SET expires_at = 1",
    "derived_reservation_without_holder": "INSERT INTO dedup (queue_id, dedup_id, mode, job_id) VALUES (1, 'd', 1, 777)",
    "derived_successor_differs": "UPDATE jobs SET traits = traits | 128 WHERE state = 1",
}
"""Statements that violate each invariant when constraints are disabled."""


@pytest.fixture
def full(store: StoreDriver) -> SqlStore:
    return populate(store)


@pytest.fixture
def connection(full: SqlStore) -> Connection:
    return full.database.connection


@rule("1.1")
@pytest.mark.parametrize("name", CHECKS)
def test_check_violation_reports_the_constraint_name(connection: Connection, name: str) -> None:
    with pytest.raises(Constraint) as caught:
        connection.execute(CHECKS[name])
    assert caught.value.name == name


@pytest.mark.parametrize("name", OTHERS)
def test_other_violations_report_their_columns_or_kind(connection: Connection, name: str) -> None:
    with pytest.raises(Constraint) as caught:
        connection.execute(OTHERS[name])
    assert caught.value.name == name


def test_every_check_constraint_has_a_test_case(connection: Connection) -> None:
    schema = "\n".join(
        row[0] for row in connection.execute("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL")
    )
    assert sorted(re.findall(r"CONSTRAINT (\w+) CHECK", schema)) == sorted(CHECKS)


def tamper(connection: Connection, text: str) -> None:
    """Run SQL with constraints disabled."""
    connection.execute("PRAGMA ignore_check_constraints = ON")
    connection.execute("PRAGMA foreign_keys = OFF")
    for statement in text.split(";"):
        connection.execute(statement)
    connection.execute("PRAGMA ignore_check_constraints = OFF")
    connection.execute("PRAGMA foreign_keys = ON")


@pytest.mark.parametrize("name", INVARIANT_VIOLATIONS)
def test_invariant_detects_its_violation(full: SqlStore, connection: Connection, name: str) -> None:
    tamper(connection, INVARIANT_VIOLATIONS[name])
    assert name in {result.partition(":")[0] for result in full.violations()}


@pytest.mark.parametrize(
    "damage",
    [
        "UPDATE jobs SET state = 7 WHERE state = 5",
        "UPDATE jobs SET prune_at = 1 WHERE state = 5",
        "UPDATE jobs SET pinned = 1 WHERE state = 5",
    ],
)
def test_every_kind_of_count_is_checked(full, connection, damage):
    tamper(connection, damage)
    assert "derived_counts_differ" in {result.partition(":")[0] for result in full.violations()}


def test_every_invariant_has_a_test_case() -> None:
    assert sorted(
        name for name in statements.load() if name.startswith(("structural_", "lost_", "derived_"))
    ) == sorted(INVARIANT_VIOLATIONS)


@pytest.mark.parametrize(
    "name", [name for name in INVARIANT_VIOLATIONS if name.startswith("structural_")]
)
def test_structural_violation_prevents_startup(
    full: SqlStore, connection: Connection, open_store: OpenStore, name: str
) -> None:
    tamper(connection, INVARIANT_VIOLATIONS[name])
    full.stop()
    with pytest.raises(StartupError, match=f"{name}.*restore a backup") as caught:
        open_store().start()
    assert caught.value.reason == "invariant_broken"


@pytest.mark.parametrize(
    "name", [name for name in INVARIANT_VIOLATIONS if not name.startswith("structural_")]
)
def test_wrong_derived_value_does_not_prevent_startup(
    full: SqlStore, connection: Connection, open_store: OpenStore, name: str
) -> None:
    tamper(connection, INVARIANT_VIOLATIONS[name])
    full.stop()
    open_store().start()


def test_wrong_cached_ready_time_is_reported(full: SqlStore) -> None:
    full.cache.queues["mail"].next_ready_at = 5
    assert [result for result in full.violations() if result.startswith("next_ready_at of mail: 5")]


def test_structural_check_ignores_derived_values(full: SqlStore, connection: Connection) -> None:
    tamper(connection, INVARIANT_VIOLATIONS["derived_counts_differ"])
    assert invariants.violations(full.database, structural_only=True) == []


@rule("1.12")
def test_per_job_retention_preserves_invariants(store: StoreDriver) -> None:
    store.add(
        *(new_job(policy=policy(retain_completed_ms=5, retain_failed_ms=9)) for _ in range(4))
    )
    running = store.claim(3)
    store.settle(complete(running[0]), fail(running[1], non_retryable=True), complete(running[2]))
    assert store.store.violations() == []
    store.clock.advance(5)
    assert store.prune_all() == 2
    assert store.store.violations() == []
