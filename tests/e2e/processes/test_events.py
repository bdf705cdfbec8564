"""Watching events on a real broker."""

from itertools import islice

from anvilmq import Anvil
from tests.support.rules import rule


@rule("1.13")
def test_iterator_resumes_after_the_broker_is_killed(broker):
    broker.start()
    with Anvil(broker.url) as app, app.events() as events:
        send = app.ref("mail", "send")
        added = [send.add_sync(number).id for number in range(20)]
        seen = [event.job_id for event in islice(events, 5)]
        broker.kill_all()
        broker.start()
        added += [send.add_sync(number).id for number in range(20)]
        assert seen + [event.job_id for event in islice(events, 35)] == added
        assert "anvilmq_events_sent_total{" in broker.get("/metrics")
