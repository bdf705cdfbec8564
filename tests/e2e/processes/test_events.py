"""Watching events on a real broker."""

from itertools import islice

from prometheus_client.parser import text_string_to_metric_families

from anvilmq import Anvil, debounce, simple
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


def test_deduplication_is_reported_in_events_and_metrics(broker):
    broker.start()
    with Anvil(broker.url) as app, app.events() as events:
        for option in (simple("s"), debounce("d", ttl="1h")) * 2:
            app.ref("mail", "send").add_sync(1, deduplication=option)
        assert [event.kind for event in islice(events, 5)] == [
            "added",
            "added",
            "duplicate",
            "added",
            "removed",
        ]
    samples = {
        sample.name: sample
        for family in text_string_to_metric_families(broker.get("/metrics"))
        for sample in family.samples
        if sample.value
    }
    dropped, replaced = (
        samples["anvilmq_jobs_existing_total"],
        samples["anvilmq_jobs_replaced_total"],
    )
    assert (dropped.labels["matched_by"], dropped.value, replaced.value) == ("deduplication", 1, 1)
