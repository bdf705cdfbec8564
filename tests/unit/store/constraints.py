"""Rows that violate each constraint."""

from typing import Final

from anvilmq_broker.domain.messages.schedulers import (
    FireDue,
    SchedulerSpec,
    TriggerScheduler,
    UpsertScheduler,
)
from anvilmq_broker.store.store import SqlStore
from tests.support import bundles
from tests.support.bundles import complete, fail, new_job
from tests.support.store_driver import StoreDriver

CHECKS: Final = {
    "engine_single_row": "INSERT INTO engine SELECT 2, 1, 1, 1, 1, 1, 1",
    "queues_limits": "UPDATE queues SET group_concurrency = 0",
    "counts_not_negative": "INSERT INTO counts VALUES (99, -1)",
    "jobs_state_known": "UPDATE jobs SET state = 0, token = NULL WHERE id = 1",
    "jobs_active_has_token": "UPDATE jobs SET token = NULL WHERE state = 3",
    "jobs_terminal_has_end": "UPDATE jobs SET finished_at = NULL WHERE state = 5",
    "jobs_in_line_is_claimable": "UPDATE jobs SET ready_at = 1, ready_seq = 1 WHERE state = 3",
    "jobs_place_is_whole": "UPDATE jobs SET ready_seq = NULL WHERE state = 1",
    "jobs_waiting_children_has_pending": "UPDATE jobs SET state = 4, ready_at = NULL, ready_seq = NULL WHERE state = 1",
    "jobs_counters": "UPDATE jobs SET starts = 0 WHERE state = 3",
    "jobs_pinned_flag": "UPDATE jobs SET pinned = 2",
    "jobs_priority_range": "UPDATE jobs SET priority = 2097152",
    "jobs_policy_range": "UPDATE jobs SET lease_ms = 999",
    "jobs_group_has_order": "UPDATE jobs SET group_id = 'g'",
    "jobs_run_has_tick": "UPDATE jobs SET tick_ms = 1",
    "schedulers_due_with_tick": "UPDATE schedulers SET due_ms = NULL",
    "schedulers_suspended_flag": "UPDATE schedulers SET suspended = 2, next_tick = NULL, due_ms = NULL",
    "schedulers_suspended_never_due": "UPDATE schedulers SET suspended = 1",
    "scheduler_specs_owner_is_whole": "UPDATE scheduler_specs SET owner_kind = 'k'",
    "templates_owner_is_whole": """INSERT INTO templates (name, content_hash, owner_kind, spec, created_ms, updated_ms)
        VALUES ('t', 'h', 'k', x'', 1, 1)""",
    "edges_policy_known": "INSERT INTO edges (parent_id, child_id, key, policy) VALUES (1, 2, 'k', 5)",
    "edges_held_flag": "INSERT INTO edges (parent_id, child_id, key, policy, held) VALUES (1, 2, 'k', 1, 2)",
    "receipts_singleton_flag": "UPDATE receipts SET singleton = 2",
    "receipts_singleton_never_expires": "UPDATE receipts SET singleton = 1, expires_at = 1",
    "dedup_mode_known": "INSERT INTO dedup (queue_id, dedup_id, mode, job_id) VALUES (1, 'd', 9, 1)",
    "events_not_empty": "UPDATE events SET transitions = 0",
}
"""A statement that violates each CHECK constraint."""
OTHERS: Final = {
    "queues.name": "INSERT INTO queues (id, name, created_ms) VALUES (9, 'mail', 1)",
    "receipts.queue_id, receipts.name, receipts.key": "INSERT INTO receipts SELECT * FROM receipts",
    "jobs.queue_id, jobs.group_id": """UPDATE jobs SET group_id = 'g', order_key = 1, solo = 1 WHERE state = 3""",
    "foreign_key": "UPDATE jobs SET queue_id = 77",
    "attempts.job_id, attempts.start": "INSERT INTO attempts SELECT * FROM attempts",
    "schedulers.uid": "INSERT INTO schedulers (id, uid, name, anchor_ms, created_ms, updated_ms) SELECT 9, uid, 'n', 1, 1, 1 FROM schedulers",
    "schedulers.name": "INSERT INTO schedulers (id, uid, name, anchor_ms, created_ms, updated_ms) SELECT 9, 'u', name, 1, 1, 1 FROM schedulers",
    "ticks.scheduler_id, ticks.tick_ms": "INSERT INTO ticks SELECT * FROM ticks",
    "triggers.scheduler_id, triggers.run_key": "INSERT INTO triggers SELECT * FROM triggers",
    "jobs.created_ms": "UPDATE jobs SET created_ms = NULL",
    "jobs.run_at": "UPDATE jobs SET run_at = 'soon'",
}
"""Statements that violate unique, foreign key, NOT NULL and type constraints, by reported name."""


def populate(store: StoreDriver) -> SqlStore:
    """Create jobs in various states, with receipts, attempts and results, and a fired scheduler."""
    store.add(*(new_job(key=f"k{n}") for n in range(6)))
    first, second, third, fourth, _ = store.claim(5)
    store.settle(complete(first, b"r"), fail(second), fail(third, non_retryable=True))
    store.cancel(bundles.ref(fourth))
    store.settle(complete(fourth))
    store.add(new_job(delay_ms=5), new_job(priority=3))
    store.start()
    defined = store.send(
        UpsertScheduler("hourly", SchedulerSpec(every_ms=3_600_000, job=new_job()))
    )
    store.send(TriggerScheduler("hourly", "key"))
    store.clock.advance(3_600_000)
    store.send(FireDue([defined.scheduler.uid], store.now_ms))
    assert store.store.violations() == []
    return store.store
