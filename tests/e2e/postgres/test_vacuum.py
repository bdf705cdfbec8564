"""Autovacuum options, and the metrics that show whether vacuum is keeping up."""

import random
import time

import psycopg
from prometheus_client.parser import text_string_to_metric_families

from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.state import State
from tests.e2e.postgres.brokers import broker_on
from tests.support.bundles import complete, new_job
from tests.support.waiting import wait_until


def test_every_table_is_tuned_except_for_local_changes(store):
    store.store.database.execute(
        "ALTER TABLE jobs SET (autovacuum_vacuum_cost_delay = 5); CREATE TABLE unrelated ()"
    )
    store.reopen()
    options = dict(
        store.store.database.execute(
            "SELECT relname, reloptions FROM pg_class WHERE relnamespace = current_schema()::regnamespace AND relkind = 'r'"
        )
    )
    assert options.pop("unrelated") is None
    assert "autovacuum_vacuum_cost_delay=5" in options["jobs"]
    assert all(
        {"autovacuum_vacuum_scale_factor=0.02", "vacuum_truncate=false"} < set(one)
        for one in options.values()
    )


def test_table_is_analyzed_when_it_grows(store):
    store.add(*[new_job()] * 2_000)
    store.store.maintain(idle=False)
    assert store.store.database.execute(
        "SELECT reltuples FROM pg_class WHERE oid = 'jobs'::regclass"
    ) == [(2_000,)]


def test_metrics_show_a_snapshot_and_the_dead_rows_that_it_retains(store, url, tmp_path):
    def vacuum_and_scrape():
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("VACUUM jobs")
        return {
            sample.name.removeprefix("anvilmq_postgres_"): sample.value
            for family in text_string_to_metric_families(broker.get("/metrics"))
            for sample in family.samples
            if sample.labels in ({}, {"table": "jobs"})
        }

    # The broker uses the real clock. It would update jobs that finished in the future, and delete
    # old ones.
    store.clock.set_wall(int(time.time() * 1000))
    with psycopg.connect(url) as reader:
        reader.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        for _ in range(10):
            store.add_one()
            store.settle(complete(store.start()))
        store.store.stop()
        with broker_on(url, tmp_path) as broker:
            held = vacuum_and_scrape()
            reader.rollback()
            # VACUUM skips a page that another process has pinned, so it may need a second pass.
            released = wait_until(vacuum_and_scrape, lambda metrics: metrics["dead_rows"] == 0)
    assert held["dead_rows"] >= 20
    assert (
        held["oldest_snapshot_age_transactions"]
        >= 30
        > released["oldest_snapshot_age_transactions"]
    )
    assert held["oldest_snapshot_age_seconds"] > released["oldest_snapshot_age_seconds"]
    assert held["table_bytes"] > 0


def test_completed_jobs_are_limited_in_bytes_once_the_tables_have_grown(store, monkeypatch):
    mib = 1 << 20
    monkeypatch.setattr(retention, "MAX_HISTORY_BYTES", 20 * mib)
    payload = random.Random(1).randbytes(mib)
    assert not store.store.database.is_larger_than(20 * mib)
    for _ in range(80):
        store.add_one(data=payload)
        store.settle(complete(store.start()))
        store.clock.advance(1)
        store.store.maintain(idle=False)
        if store.store.prune_at_ms() == 0:
            store.prune_all()
    assert 20 <= store.store.counts()["mail", State.COMPLETED] <= 30
    store.reopen()
    assert store.store.database.is_larger_than(20 * mib)
