"""Ordering, filtering and pagination of scheduler lists."""

from typing import Any

import pytest

from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.owners import DefinitionPage, ListDefinitions
from anvilmq_broker.domain.messages.schedulers import (
    FlowTarget,
    ListSchedulers,
    SchedulerPage,
    SchedulerSpec,
    UpsertScheduler,
)
from anvilmq_broker.domain.messages.templates import TemplateSpec, UpsertTemplate
from anvilmq_broker.store.queries import scheduler_queries
from tests.support import bundles
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import flat, node
from tests.unit.conformance.scheduling import SECOND, Schedules, owner

NAMES = ["A", "a", "a%b", "a_b", "ab", "b", "ä", "\U0001f600"]


def names(store: StoreDriver, **fields: Any) -> list[str]:
    """Return the scheduler names from all pages."""
    collected: list[str] = []
    after = ""
    while True:
        page = store.query(ListSchedulers(after=after, **fields))
        assert isinstance(page, SchedulerPage)
        assert len(page.schedulers) <= fields.get("limit", 100)
        collected += [record.name for record in page.schedulers]
        if not page.next:
            return collected
        assert page.next > after
        after = page.next


@pytest.fixture
def named(schedules: Schedules) -> Schedules:
    """Create a scheduler for each of NAMES, in reverse order."""
    for n, name in enumerate(sorted(NAMES, reverse=True)):
        schedules.define(name, job=bundles.new_job(f"q{n % 2}"))
    return schedules


@rule("6.7")
@pytest.mark.parametrize("limit", [1, 3, 100])
def test_schedulers_are_listed_once_in_name_order(
    named: Schedules, store: StoreDriver, limit: int
) -> None:
    assert names(store, limit=limit) == NAMES
    page = store.query(ListSchedulers(limit=limit))
    assert page.schedulers[0] == named.get("A")


@rule("6.7")
@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"name_prefix": "a"}, ["a", "a%b", "a_b", "ab"]),
        ({"name_prefix": "a_"}, ["a_b"]),
        ({"name_prefix": "a%"}, ["a%b"]),
        ({"name_prefix": "ä"}, ["ä"]),
        ({"queue": "q1"}, ["A", "a%b", "ab", "ä"]),
        ({"queue": "q"}, []),
        ({"flow_template": "t"}, []),
        ({"allowed": ["q1"], "name_prefix": "a"}, ["a%b", "ab"]),
        ({"allowed": ["q*"]}, NAMES),
        ({"allowed": []}, []),
    ],
)
def test_all_filters_must_match(
    named: Schedules, store: StoreDriver, fields: dict[str, Any], expected: list[str]
) -> None:
    assert names(store, limit=2, **fields) == expected


@rule("6.7")
def test_page_ends_before_its_data_grows_too_large(
    schedules: Schedules, store: StoreDriver
) -> None:
    for name in "abc":
        schedules.define(name, job=bundles.new_job(data=bytes(scheduler_queries.PAGE_BYTES // 3)))
    schedules.define("d", job=bundles.new_job(data=bytes(scheduler_queries.PAGE_BYTES + 1)))
    pages = []
    after = ""
    while True:
        page = store.query(ListSchedulers(after=after))
        pages.append([record.name for record in page.schedulers])
        if not (after := page.next):
            break
    assert pages == [["a", "b"], ["c"], ["d"]]


@rule("6.7")
def test_page_size_includes_flow_parameters_and_headers(store: StoreDriver) -> None:
    store.send(UpsertTemplate("t", TemplateSpec(flat(node("root")), [Parameter("x")])))
    half = "x" * (scheduler_queries.PAGE_BYTES // 2)
    flow = SchedulerSpec(every_ms=1_000, flow=FlowTarget("t", f'{{"x":"{half}"}}'))
    job = SchedulerSpec(every_ms=1_000, job=bundles.new_job(headers={"h": half}))
    for name, content in (("a", flow), ("b", flow), ("c", job)):
        store.send(UpsertScheduler(name, content))
    pages = []
    after = ""
    while (page := store.query(ListSchedulers(after=after))).next:
        after = page.next
        pages.append([record.name for record in page.schedulers])
    assert [*pages, [record.name for record in page.schedulers]] == [["a"], ["b"], ["c"]]


@rule("6.7")
def test_owned_definitions_are_ordered_and_filtered_by_owner(
    schedules: Schedules, store: StoreDriver
) -> None:
    schedules.define("free")
    resources = [("B", "n", "r"), ("A", "n", "s"), ("A", "n", "r"), ("A", "m", "z")]
    for n, (kind, namespace, name) in enumerate(resources):
        schedules.upsert(
            f"d{n}", owner(f"u{n}", kind=kind, namespace=namespace, name=name, manager=f"m{n % 2}")
        )
    schedules.upsert("e2", owner("u2", kind="A", namespace="n", name="r", manager="m0"))
    in_order = ["d3", "d2", "e2", "d1", "d0"]
    for limit in (1, 2, 9):
        assert owned(store, limit=limit) == in_order
    assert owned(store, kind="A") == ["d3", "d2", "e2", "d1"]
    assert owned(store, kind="A", namespace="n") == ["d2", "e2", "d1"]
    assert owned(store, namespace="n", limit=1) == ["d2", "e2", "d1", "d0"]
    assert owned(store, manager="m1", limit=1) == ["d3", "d1"]
    assert owned(store, kind="C") == owned(store, manager="m") == []
    # These cursors point after and before all the schedulers of one owner.
    assert owned(store, after=("A", "n", "r", 2, "")) == ["d1", "d0"]
    assert owned(store, after=("A", "n", "r", 0, "zzz")) == ["d2", "e2", "d1", "d0"]


@rule("6.7")
def test_owned_definition_reports_its_status(schedules: Schedules, store: StoreDriver) -> None:
    resource = owner(generation=7, spec_hash="h", manager="m", retain=True)
    schedules.upsert(of=resource, job=None)
    schedules.upsert("runs", owner("u2", name="zz"))
    schedules.after(SECOND)
    bad, good = store.query(ListDefinitions()).definitions
    assert (bad.type, bad.name, bad.owner, bad.problem_reason) == (
        1,
        "s",
        resource,
        "TEMPLATE_NOT_FOUND",
    )
    record = schedules.get("runs")
    assert (good.next_tick_at_ms, good.last_tick_at_ms) == (
        record.next_tick_at_ms,
        record.last_tick_at_ms,
    )
    assert good.last_run == record.last_run is not None


def owned(store: StoreDriver, **fields: Any) -> list[str]:
    """Return the names of the owned definitions from all pages."""
    collected: list[str] = []
    after = fields.pop("after", None)
    while True:
        page = store.query(ListDefinitions(after=after, **fields))
        assert isinstance(page, DefinitionPage)
        collected += [record.name for record in page.definitions]
        if page.next is None:
            return collected
        assert after is None or page.next > after
        after = page.next
