"""The outbox and `add_on_commit` with SQLAlchemy on SQLite."""

import subprocess
import sys

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from anvilmq import Anvil, QueueFull
from anvilmq import outbox as relaying
from anvilmq._transport import versions
from anvilmq._worker.metrics import RelayMetrics
from anvilmq.contrib.sqlalchemy import add_on_commit
from anvilmq.errors import Unimplemented
from anvilmq_proto.v1.types_pb2 import JobSpec
from tests.unit.sdk import outbox_app
from tests.unit.sdk.outbox_app import app, commit, mail, outbox, payloads, ship

anvil, engine, mysql_url, relay = (
    outbox_app.anvil,
    outbox_app.engine,
    outbox_app.mysql_url,
    outbox_app.relay,
)


def test_only_committed_rows_become_jobs(engine, relay):
    with Session(engine) as session:
        session.execute(outbox.insert(ship, 1))
        session.rollback()
        session.execute(outbox.insert(ship, 2, priority=4, labels={"a": "b"}))
        session.commit()
    assert (relay.flush(), relay.flush()) == (1, 0)
    assert [(job.payload, job.priority, job.labels) for job in ship.jobs_sync()] == [
        (2, 4, {"a": "b"})
    ]


def test_row_that_is_sent_again_adds_no_second_job(engine, relay, monkeypatch):
    commit(engine, outbox.insert(ship, 1), outbox.insert(ship, 2, idempotency_key="own"))
    with monkeypatch.context() as patch:
        patch.setattr(relay._table, "delete", lambda ids: 1 / 0)
        with pytest.raises(ZeroDivisionError):
            relay.flush()
    assert relay.flush() == 2
    assert payloads(ship) == [1, 2]


def test_rejected_row_is_kept_and_holds_back_only_its_group(engine, relay, anvil, caplog):
    mail.add_sync(0, idempotency_key="taken")
    commit(
        engine,
        outbox.insert(mail, 1, group_id="a"),
        outbox.insert(mail, 2, group_id="a", idempotency_key="taken"),
        outbox.insert(mail, 3, group_id="a"),
        outbox.insert(mail, 4, group_id="b"),
        outbox.insert(ship, 5, group_id="a"),
    )
    assert (relay.flush(), relay.failures, payloads(mail), payloads(ship)) == (3, 1, [0, 1, 4], [5])
    with engine.connect() as connection:
        rejected, held = connection.scalars(sa.select(outbox.table.c.error).order_by("id"))
    assert "idempotency key" in rejected
    assert held == ""
    assert "outbox_row_rejected" in caplog.text

    app.queue("mail").obliterate_sync(confirm="mail")
    assert relay.flush() == 0
    anvil.advance("30s")
    assert (relay.flush(), payloads(mail)) == (2, [2, 3])


def test_rows_for_a_full_queue_do_not_block_other_queues(engine, relay):
    app.queue("mail").update_sync(max_jobs=1)
    commit(engine, *(outbox.insert(mail, number) for number in range(250)), outbox.insert(ship, 1))
    assert (relay.flush(), payloads(mail), payloads(ship)) == (2, [0], [1])


def copy_rows(engine, statement, count, **changes):
    values = statement.compile().params | {"error": "", "retry_at_ms": 0}
    with engine.begin() as connection:
        connection.execute(
            outbox.table.insert(), [values | {"lane": str(n)} | changes for n in range(count)]
        )


@pytest.mark.parametrize(
    "damage", [{}, {"job": b"\xff\xff"}, {"job": b""}], ids=["full", "garbled", "empty"]
)
def test_healthy_rows_do_not_wait_for_a_long_run_of_bad_rows(engine, relay, caplog, damage):
    app.queue("mail").update_sync(max_jobs=1)
    mail.add_sync(0)
    copy_rows(engine, outbox.insert(mail, 1), 1_000, **damage)
    commit(engine, outbox.insert(ship, 1))
    copy_rows(engine, outbox.insert(mail, 1), 1_000, **damage)
    statements = []
    sa.event.listen(engine, "before_cursor_execute", lambda *event: statements.append(event[2]))

    assert (relay._relay_new(), payloads(ship)) == (1, [1])
    assert (relay.flush(), relay.failures, caplog.text.count("outbox_row_rejected")) == (
        0,
        2_000,
        1,
    )
    assert len(statements) < 40


def test_newest_row_passes_damaged_rows_of_its_own_queue_but_not_its_group(engine, relay):
    copy_rows(engine, outbox.insert(ship, 0), 300, job=b"\xff")
    commit(engine, outbox.insert(ship, 1, group_id="a"))
    copy_rows(engine, outbox.insert(ship, 0), 300, job=b"\xff")
    commit(engine, outbox.insert(ship, 2, group_id="a"), outbox.insert(ship, 3))
    assert (relay._relay_new(), payloads(ship)) == (1, [3])
    assert (relay.flush(), payloads(ship)) == (2, [3, 1, 2])


def test_group_behind_a_rejected_row_resumes_at_once_and_in_order(
    engine, relay, anvil, monkeypatch
):
    monkeypatch.setattr(relaying, "_BATCH_ROWS", 3)
    app.queue("mail").update_sync(max_jobs=1)
    for number in range(20):
        commit(engine, outbox.insert(mail, number, group_id="a"))
        relay.flush()
        anvil.advance("4s")
    assert payloads(mail) == [0]
    app.queue("mail").update_sync(max_jobs=100)
    anvil.advance("30s")
    commit(engine, outbox.insert(mail, 20, group_id="a"))
    assert (relay.flush(), payloads(mail)) == (20, list(range(21)))


def test_rows_are_changed_one_key_at_a_time_for_mysql(engine, relay, monkeypatch):
    app.queue("mail").update_sync(max_jobs=2)
    commit(engine, *(outbox.insert(mail, number) for number in range(4)))
    statements = []
    sa.event.listen(engine, "before_cursor_execute", lambda *event: statements.append(event[2]))
    monkeypatch.setattr(engine.dialect, "name", "mysql")
    assert (relay.flush(), relay._table.measure()[:2]) == (2, (2, 2))
    assert [statement for statement in statements if " IN " in statement] == []


def test_row_that_fails_a_whole_request_is_singled_out(engine, relay, monkeypatch):
    async def require(new_fields, timeout_s):
        if new_fields:
            raise Unimplemented("the broker is too old")

    commit(
        engine,
        outbox.insert(ship, 1),
        outbox.insert(ship, 2, custom_id="new"),
        outbox.insert(ship, 3),
    )
    with monkeypatch.context() as patch:
        patch.setitem(versions.NEW_FIELDS, "JobSpec.custom_id", "custom_id")
        patch.setattr(app.client, "require", require)
        assert relay.flush() == 2
    assert payloads(ship) == [1, 3]


def test_rows_of_earlier_releases_are_relayed_and_earlier_relays_can_read_new_rows(engine, relay):
    stamped = outbox.insert(ship, 1).compile().params["job"]
    job = JobSpec.FromString(stamped)
    job.DiscardUnknownFields()
    assert (job.data, len(job.SerializeToString()) < len(stamped)) == (b"1", True)
    copy_rows(engine, outbox.insert(ship, 0), 1, job=job.SerializeToString())
    assert (relay.flush(), payloads(ship)) == (1, [1])


def test_metrics_report_the_size_and_the_oldest_row(engine, relay, anvil):
    app.queue("mail").update_sync(max_jobs=1)
    commit(engine, outbox.insert(mail, 1), outbox.insert(mail, 2))
    relay.flush()
    anvil.advance("90s")
    commit(engine, outbox.insert(ship, 1))
    relay._measure()
    lines = RelayMetrics([relay], app.client.clock.now_ms).text().decode().splitlines()
    assert [
        line.removeprefix("anvilmq_outbox_") for line in lines if line.startswith("anvilmq_outbox_")
    ] == [
        "rows 2.0",
        "postponed_rows 1.0",
        "oldest_row_age_seconds 90.0",
    ]
    assert b"\nanvilmq_outbox_" not in RelayMetrics([], int).text()


@pytest.mark.parametrize("is_taken", [False, True])
def test_producer_reports_a_row_that_no_relay_takes(engine, monkeypatch, caplog, is_taken):
    monkeypatch.setattr(relaying, "UNRELAYED_AFTER_S", 0.01)
    with Anvil("a producer needs no valid URL") as producer:
        job = producer.ref("orders", "ship")
        commit(engine, *[outbox.insert(job, 1)] * (not is_taken))
        relay = outbox.add_relay(producer, engine)
        outbox.insert(job, 2)
        relay._watcher.join()
    assert ("outbox_not_relayed: row 1 for queue 'orders'" in caplog.text) != is_taken


def test_add_on_commit_works_without_greenlet(tmp_path):
    program = """
import sys; sys.modules["greenlet"] = None
import sqlalchemy as sa
from sqlalchemy.orm import Session
from anvilmq import Anvil, testing
from anvilmq.contrib.sqlalchemy import add_on_commit
ship = Anvil().ref("orders", "ship")
with testing.env_sync(ship.app), Session(sa.create_engine("sqlite://")) as session:
    add_on_commit(session, ship, 17)
    session.commit()
    print("", ship.jobs_sync()[0].payload, sep="\\n")
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True).endswith("\n17\n")


@pytest.mark.parametrize(
    "options", [{"idempotency_mode": "release_on_finish"}, {"receipt_ttl": "1m"}]
)
def test_options_that_could_add_a_job_twice_are_rejected(options):
    with pytest.raises(ValueError, match=f"^{next(iter(options))}: an outbox needs"):
        outbox.insert(ship, 1, idempotency_key="k", **options)


def test_add_on_commit_follows_transactions_and_savepoints(engine, anvil):
    session = scoped_session(sessionmaker(engine))
    add_on_commit(session, ship, 1)
    session.rollback()
    add_on_commit(session, ship, 2)
    with session.begin_nested():
        add_on_commit(session, ship, 3)
    savepoint = session.begin_nested()
    with session.begin_nested():
        add_on_commit(session, ship, 4)
    savepoint.rollback()
    assert payloads(ship) == []
    session.commit()
    add_on_commit(session, ship, 5)
    session.close()
    session.commit()
    assert payloads(ship) == [2, 3]


def test_session_stays_usable_after_a_rejected_add(engine, anvil):
    app.queue("orders").update_sync(max_jobs=1)
    ship.add_sync(1)
    with Session(engine) as session:
        add_on_commit(session, ship, 2)
        with pytest.raises(QueueFull):
            session.commit()
        add_on_commit(session, mail, 3)
        session.commit()
    assert payloads(mail) == [3]
