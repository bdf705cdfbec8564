"""The adapter prepares generated INSERT statements on demand, and keeps a limited number of
them.
"""

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.adding import AddJobs
from tests.support.bundles import new_job, policy


def test_least_recently_used_statement_is_discarded(store, monkeypatch):
    monkeypatch.setattr("anvilmq_broker.store.db.postgres.database.MAX_CACHED_INSERTS", 3)
    for field in ["max_attempts", "max_stalled", "max_starts", "receipt_ttl_ms"] * 2:
        job = store.add_one(policy=policy(**{field: 7}))
        assert getattr(store.job(job).policy, field) == 7
    count = "SELECT count(*) FROM pg_prepared_statements WHERE name LIKE 'generated%'"
    assert store.store.database.execute(count) == [(3,)]


def test_statement_that_was_skipped_after_an_error_is_prepared_again(store):
    # The invalid priority fails the insert into `jobs`, so the server skips preparing the one for
    # the payload.
    assert isinstance(store.send(AddJobs([new_job(priority=-1, labels={"l": "v"})])), Rejection)
    assert store.job(store.add_one(labels={"l": "v"})).labels == {"l": "v"}
