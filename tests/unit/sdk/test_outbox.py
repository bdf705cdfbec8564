"""The outbox and `add_on_commit` with SQLAlchemy on SQLite."""

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session, scoped_session, sessionmaker

from anvilmq import Anvil, QueueFull, testing
from anvilmq.contrib.sqlalchemy import Outbox, add_on_commit

app = Anvil()
ship = app.ref("orders", "ship", int)
mail = app.ref("mail", "send", int)
anvil = testing.fixture(app)
metadata = sa.MetaData()
outbox = Outbox(metadata)


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db")
    metadata.create_all(engine)
    yield engine
    engine.dispose()


@pytest.fixture
def relay(engine, anvil):
    yield outbox.add_relay(app, engine)
    app.relays.clear()


def commit(engine, *statements):
    with engine.begin() as connection:
        for statement in statements:
            connection.execute(statement)


def payloads(job):
    return [info.payload for info in job.jobs_sync(oldest_first=True, limit=None)]


def test_only_committed_rows_become_jobs(engine, relay):
    with Session(engine) as session:
        session.execute(outbox.insert(ship, 1))
        session.rollback()
        session.execute(outbox.insert(ship, 2, priority=4, labels={"a": "b"}))
        session.commit()
    assert (relay.flush(), relay.flush()) == (1, 0)
    assert [(job.payload, job.priority, job.labels) for job in ship.jobs_sync()] == [(2, 4, {"a": "b"})]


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
    assert (held, "outbox_row_rejected" in caplog.text) == ("", True)

    app.queue("mail").obliterate_sync(confirm="mail")
    assert relay.flush() == 0
    anvil.advance("30s")
    assert (relay.flush(), payloads(mail)) == (2, [2, 3])


def test_rows_for_a_full_queue_do_not_block_other_queues(engine, relay):
    app.queue("mail").update_sync(max_jobs=1)
    commit(engine, *(outbox.insert(mail, number) for number in range(250)), outbox.insert(ship, 1))
    assert (relay.flush(), payloads(mail), payloads(ship)) == (2, [0], [1])


@pytest.mark.parametrize("options", [{"idempotency_mode": "release_on_finish"}, {"receipt_ttl": "1m"}])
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
