"""Which queues, templates and job names have their own series."""

import pytest

from anvilmq_broker import metrics
from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.domain.messages.templates import (
    DeleteTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.engine.metrics.queue_labels import QueueUse, transfers
from tests.support.bundles import QUEUE, complete, new_job
from tests.unit.engine.rig import Rig


def labels(rig, name):
    (family,) = [family for family in rig.engine.snapshot() if family.name == name]
    return {tuple(sample.labels): sample.value for sample in family.samples}


async def test_queue_without_a_worker_takes_the_label_of_a_finished_queue(monkeypatch):
    monkeypatch.setattr(metrics, "MAX_QUEUES", 1)
    async with Rig() as rig:
        await rig.add(new_job())
        worker = await rig.working()
        await rig.settle(complete(*worker.deliveries))
        await rig.add(new_job("invoices"))
        assert labels(rig, "anvilmq_workers")[QUEUE, "working"] == 1
        assert rig.metric("anvilmq_queues_unlabelled") == 1

        worker.close()
        await rig.engine.advance(60_000)
        assert labels(rig, "anvilmq_workers")["invoices", "working"] == 0
        assert rig.metric("anvilmq_queue_oldest_waiting_age_seconds", "invoices") == 60
        assert rig.metric("anvilmq_queues_unlabelled") == 0


@pytest.mark.parametrize(
    ("live", "unserved", "expected"),
    [
        ({"busy"}, set(), []),
        ({"busy", "new"}, set(), [("empty", "new")]),
        ({"busy", "new", "newer"}, set(), [("empty", "new")]),
        ({"busy", "new", "newer"}, {"newer"}, [("empty", "newer")]),
        ({"busy", "a", "b", "c"}, {"a", "b", "c"}, [("empty", "a"), ("idle", "b")]),
    ],
)
def test_labels_move_only_to_queues_that_need_them_more(live, unserved, expected):
    assert (
        transfers(["busy", "idle", "empty"], QueueUse({"idle", *live}, live, unserved)) == expected
    )


async def test_names_in_schedulers_and_templates_have_zero_failures_before_they_run():
    async with Rig() as rig:
        await rig.send(
            UpsertScheduler(
                "hourly", SchedulerSpec(every_ms=3_600_000, job=NewJob("reports", "render"))
            )
        )
        await rig.send(UpsertTemplate("import", TemplateSpec([NewNode(NewJob("files", "load"))])))
        attempts = labels(rig, "anvilmq_job_name_attempts_total")
    assert attempts["reports", "render", "failed"] == 0
    assert attempts["files", "load", "failed"] == 0


async def run_template(rig, worker, name):
    await rig.send(UpsertTemplate(name, TemplateSpec([NewNode(new_job())])))
    await rig.send(RunTemplate(name))
    await rig.engine.settle()
    await rig.settle(complete(worker.deliveries[-1]))


def completed_runs(rig):
    runs = labels(rig, "anvilmq_template_runs_total")
    return {template: count for (template, state), count in runs.items() if state == "completed"}


async def test_template_takes_the_label_of_one_that_has_not_run_for_an_hour(monkeypatch):
    monkeypatch.setattr(metrics, "MAX_QUEUES", 1)
    async with Rig() as rig:
        worker = await rig.working()
        await run_template(rig, worker, "old")
        await run_template(rig, worker, "new")
        assert completed_runs(rig) == {"old": 1, "_other": 1}

        await rig.engine.advance(3_600_000)
        assert completed_runs(rig) == {"old": 1, "_other": 1}
        await run_template(rig, worker, "new")
        assert completed_runs(rig) == {"new": 0, "_other": 2}
        await run_template(rig, worker, "new")
        assert completed_runs(rig) == {"new": 1, "_other": 2}


async def test_template_takes_the_label_of_a_deleted_one_before_its_first_run(monkeypatch):
    monkeypatch.setattr(metrics, "MAX_QUEUES", 1)
    async with Rig() as rig:
        await run_template(rig, await rig.working(), "old")
        await rig.send(DeleteTemplate("old"))
        await rig.send(UpsertTemplate("new", TemplateSpec([NewNode(new_job())])))
        assert completed_runs(rig) == {"old": 1}
        await rig.engine.advance(3_600_000)
        assert completed_runs(rig) == {"new": 0}
