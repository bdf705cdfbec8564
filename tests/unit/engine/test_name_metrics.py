"""The metrics by job name."""

from anvilmq_broker import metrics
from anvilmq_broker.engine.metrics.name_metrics import NameMetrics
from tests.support.bundles import QUEUE, complete, fail, new_job, policy

ATTEMPTS = "anvilmq_job_name_attempts_total"
RUN = "anvilmq_job_name_run_seconds"


def values(snapshot, name):
    (family,) = (family for family in snapshot if family.name == name)
    return {tuple(sample.labels): sample.value for sample in family.samples}


async def test_attempts_are_counted_by_name_and_add_up_to_those_of_the_queue(rig):
    await rig.add(
        *(new_job(name=name, policy=policy(max_attempts=1)) for name in ("a", "a", "b", "b"))
    )
    deliveries = (await rig.working()).deliveries
    assert values(rig.engine.snapshot(), ATTEMPTS)[QUEUE, "b", "failed"] == 0
    await rig.engine.advance(2_000)
    await rig.settle(*map(complete, deliveries[:3]), fail(deliveries[3]))

    counts = {
        labels[1:]: count
        for labels, count in values(rig.engine.snapshot(), ATTEMPTS).items()
        if count
    }
    assert counts == {("a", "completed"): 2, ("b", "completed"): 1, ("b", "failed"): 1}
    assert rig.metric("anvilmq_attempts_total", QUEUE, "completed") == 3
    assert values(rig.engine.snapshot(), RUN) == {(QUEUE, "a"): 4, (QUEUE, "b"): 4}


def test_generated_names_of_one_queue_do_not_hide_the_others():
    names = NameMetrics()
    for number in range(10_000):
        names.record("generated", f"job-{number}", "completed", 1, 1)
    names.record("mail", "welcome", "failed", 1, 1)
    assert len(values(metrics.collect(names), RUN)) == 102
    attempts = values(metrics.collect(names), ATTEMPTS)
    assert attempts["generated", "_other", "completed"] == 9_900
    assert attempts["mail", "welcome", "failed"] == 1


def test_names_are_limited_in_total_until_a_queue_is_deleted():
    names = NameMetrics()
    for number in range(10_000):
        names.record(f"queue-{number % 50}", f"job-{number}", "completed", 1, 1)
    assert len(values(metrics.collect(names), RUN)) == 1_000 + 50
    assert names.labels("mail", "welcome") == ("mail", "_other")
    names.forget("queue-0")
    assert names.labels("mail", "welcome") == ("mail", "welcome")
    assert "queue-0" not in {labels[0] for labels in values(metrics.collect(names), ATTEMPTS)}
