"""A long catch-up is split into bounded transactions without losing or repeating ticks."""

import pytest

from anvilmq_broker.domain.messages.schedulers import FlowTarget
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.domain.state import CatchUp, Concurrency
from anvilmq_broker.store.handlers.schedulers import firing
from tests.support.rules import rule
from tests.support.trees import flat, node
from tests.unit.conformance.scheduling import SECOND, Schedules

CATCH_UP = {"catch_up": CatchUp.ALL, "max_catch_up_runs": 10}
FLOW = {"job": None, "flow": FlowTarget("tree"), **CATCH_UP}


@pytest.fixture
def schedules(store, monkeypatch):
    monkeypatch.setattr(firing, "MAX_WORK", 20)
    tree = node("root", *(node(f"leaf-{index}") for index in range(19)))
    store.send(UpsertTemplate("tree", TemplateSpec(flat(tree))))
    return Schedules(store)


def fire_once_after_downtime(schedules):
    schedules.store.clock.advance(15 * SECOND)
    schedules.serving_since_ms = schedules.store.now_ms + 1
    schedules.fire(*schedules.due)


@rule("6.5")
def test_large_flows_catch_up_one_at_a_time_without_delaying_other_schedulers(schedules):
    first = schedules.define("flows", **FLOW).next_tick_at_ms
    schedules.define("small")
    fire_once_after_downtime(schedules)
    assert (schedules.get("flows").run_count, schedules.get("small").run_count) == (1, 1)
    schedules.fire()
    assert (schedules.get("flows").run_count, schedules.get("flows").missed_count) == (10, 5)
    assert sorted(set(schedules.ticks("flows"))) == [
        first + index * SECOND for index in range(5, 15)
    ]


def test_many_schedulers_catch_up_over_several_transactions(schedules):
    for name in "abcd":
        schedules.define(name, **CATCH_UP)
    fire_once_after_downtime(schedules)
    assert [schedules.get(name).run_count for name in "abcd"] == [10, 10, 0, 0]
    schedules.fire()
    assert {
        (schedules.get(name).run_count, schedules.get(name).missed_count) for name in "abcd"
    } == {(10, 5)}


@rule("6.6")
def test_overlapping_ticks_are_skipped_rather_than_deferred(schedules):
    schedules.define(concurrency_policy=Concurrency.COALESCE, **FLOW)
    fire_once_after_downtime(schedules)
    assert (schedules.get().run_count, schedules.get().skipped_count) == (1, 9)
