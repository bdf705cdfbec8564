"""Schema 1 did not record which limits a job set, so its jobs keep the stored ones instead of their
handler's.
"""

import subprocess

from anvilmq_broker.domain.messages.workers import HandlerLimits
from tests.compatibility.broker import BASELINE, HOUR_MS, RECORDED_AT_MS
from tests.support.bundles import slots
from tests.support.rng import SeededRandom
from tests.support.rules import rule
from tests.support.store_driver import file_store


@rule("1.15")
def test_handler_limits_do_not_change_jobs_that_were_stored_before_they_existed(tmp_path):
    subprocess.run(["tar", "-xzf", BASELINE / "schema-1.tar.gz", "-C", tmp_path], check=True)
    store = file_store(tmp_path / "data", rng=SeededRandom())
    store.start()
    batch = store.begin(RECORDED_AT_MS + 2 * HOUR_MS)
    started = batch.claim("order", slots(5))
    limited = batch.apply_handler_limits(
        [(one, HandlerLimits("order", one.delivery.name, 1, 9)) for one in started]
    )
    batch.commit()
    store.stop()
    limits = [(one.delivery.max_attempts, one.delivery.attempt_timeout_ms) for one in limited]
    assert limits == [(3, 0), (3, 0), (7, 0), (3, 0), (3, 0)]
