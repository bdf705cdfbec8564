"""Editing, running and scheduling flow templates."""

import tracemalloc
from typing import Any

import msgspec
import pytest

from anvilmq_broker.domain import ids
from anvilmq_broker.domain.backoff import Backoff
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.flows.template import with_digest
from anvilmq_broker.domain.messages.adding import NewJob, PolicyPatch
from anvilmq_broker.domain.messages.common import JobRef
from anvilmq_broker.domain.messages.deduplication import Deduplication
from anvilmq_broker.domain.messages.flows import GetChildren, ListFlows
from anvilmq_broker.domain.messages.jobs import JobRecord
from anvilmq_broker.domain.messages.owners import (
    ListDefinitions,
    Owner,
    ReleasedDefinition,
    ReleaseDefinition,
)
from anvilmq_broker.domain.messages.receipts import GetReceipt
from anvilmq_broker.domain.messages.schedulers import (
    DeleteScheduler,
    FireDue,
    GetScheduler,
    ListSchedulers,
    TriggerScheduler,
)
from anvilmq_broker.domain.messages.templates import (
    DeletedTemplate,
    DeleteTemplate,
    GetTemplate,
    ListTemplates,
    RanTemplate,
    RunTemplate,
    UpsertTemplate,
)
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.state import CatchUp, Concurrency, State, UpsertOutcome
from anvilmq_broker.store import protocol
from anvilmq_broker.store.rows import definition_scopes
from tests.support.bundles import complete, lease, policy, ref
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver, expect_rejection
from tests.support.trees import merge, node
from tests.unit.conformance.templates import COUNT, DAY, HOUR, define, spec, tick, upsert

OWNER = Owner("FlowTemplate", "team", "nightly", "u1", 3, "sha:1", "m")


def run(store: StoreDriver, parameters_json: str = '{"day":"mon"}', **options: Any) -> Any:
    return store.send(RunTemplate("nightly", parameters_json, **options))


def children_of(store: StoreDriver, root: JobRef) -> list[JobRecord]:
    """Return the full records of a job's children."""
    return [store.job(child.ref) for child in store.query(GetChildren(root)).children]


@rule("5.9")
def test_upsert_is_idempotent_by_content(store: StoreDriver) -> None:
    created = upsert(store, spec())
    assert (created.outcome, created.template.node_count) == (UpsertOutcome.CREATED, 2)
    before = store.rows()
    store.clock.advance(5)
    assert upsert(store, spec()).outcome == UpsertOutcome.UNCHANGED
    assert upsert(store, spec(), dry_run=True).outcome == UpsertOutcome.UNCHANGED
    assert (
        upsert(store, spec(parameters=(DAY, COUNT, Parameter("more"))), dry_run=True).outcome
        == UpsertOutcome.UPDATED
    )
    assert store.rows() == before
    changed = upsert(store, spec(parameters=(DAY, COUNT, Parameter("more"))))
    assert (changed.outcome, changed.template.updated_at_ms) == (
        UpsertOutcome.UPDATED,
        store.now_ms,
    )
    assert changed.template.content_hash != created.template.content_hash
    assert store.query(GetTemplate("nightly")).template == changed.template
    assert expect_rejection(store.query(GetTemplate("none"))).reason == "TEMPLATE_NOT_FOUND"


@rule("5.9")
@rule("6.7")
def test_only_the_owner_can_change_an_owned_template(store: StoreDriver) -> None:
    upsert(store, spec())
    assert expect_rejection(upsert(store, spec(), owner=OWNER)).reason == "NAME_CONFLICT"
    assert upsert(store, spec(), owner=OWNER, adopt=True).outcome == UpsertOutcome.UPDATED
    owned = expect_rejection(upsert(store, spec()))
    assert owned.reason == "OWNED_BY_CRD"
    assert "template 'nightly'" in owned.message
    older = Owner("FlowTemplate", "team", "nightly", "u1", 2)
    assert (
        upsert(store, spec(parameters=(DAY, COUNT, Parameter("z"))), owner=older).outcome
        == UpsertOutcome.STALE_GENERATION
    )
    other = Owner("FlowTemplate", "team", "other", "u2", 9)
    assert expect_rejection(upsert(store, spec(), owner=other)).reason == "NAME_CONFLICT"
    assert expect_rejection(store.send(DeleteTemplate("nightly"))).reason == "OWNED_BY_CRD"
    assert store.send(DeleteTemplate("nightly", other)) == DeletedTemplate(False)
    listed = store.query(ListDefinitions()).definitions
    assert [(item.type, item.name, item.owner) for item in listed] == [(2, "nightly", OWNER)]
    assert store.send(ReleaseDefinition("nightly", other, 2)) == ReleasedDefinition(False)
    assert store.send(ReleaseDefinition("nightly", OWNER, 2)) == ReleasedDefinition(True)
    assert store.query(ListDefinitions()).definitions == []
    assert store.send(DeleteTemplate("nightly")) == DeletedTemplate(True)
    assert store.send(DeleteTemplate("nightly", allow_missing=True)) == DeletedTemplate(False)
    assert expect_rejection(store.send(DeleteTemplate("nightly"))).reason == "TEMPLATE_NOT_FOUND"


@rule("5.9")
@pytest.mark.parametrize(
    ("tree", "field"),
    [
        (node("root", node("a", labels={"k": "$(params.none)"})), "nodes.a.job.labels.k"),
        (node("root", node("a", node("b", data=b'{"x":"$(nothing)"}'))), "nodes.a.b.job.data"),
        (node("root", data=b"no json"), "root.job.data"),
        (node("root", data=b"[" * 5_000 + b"]" * 5_000), "root.job.data"),
        (node("root", key="k"), "root.job.idempotency_key"),
        (node("root", headers={"h": "$(params.day"}), "root.job.headers.h"),
    ],
)
def test_invalid_template_is_rejected_with_the_field_path(
    store: StoreDriver, tree: Any, field: str
) -> None:
    before = store.rows()
    outcome = expect_rejection(upsert(store, spec(tree)))
    assert (outcome.reason, outcome.field) == ("TEMPLATE_INVALID", field)
    assert store.rows() == before


@rule("5.6")
@rule("5.9")
@pytest.mark.parametrize("bounds", [limits.Limits(max_flow_depth=2, max_payload_bytes=1_024)])
def test_limits_apply_to_templates_and_rendered_flows(store: StoreDriver) -> None:
    assert (
        expect_rejection(upsert(store, spec(node("a", node("b", node("c")))))).reason
        == "FLOW_TOO_DEEP"
    )
    upsert(store, spec())
    before = store.rows()
    long = expect_rejection(run(store, '{"day":"%s"}' % ("x" * 129)))
    assert (long.reason, long.field) == ("INVALID_FIELD", "root.job.labels.day")
    upsert(store, spec(node("root", node("a", data=b'"$(params.day)"'))))
    large = expect_rejection(run(store, '{"day":"%s"}' % ("x" * 2_000)))
    assert (large.reason, large.field) == ("PAYLOAD_TOO_LARGE", "root.children[0].job.data")
    assert store.rows()["jobs"] == before["jobs"] == []


@rule("5.6")
@rule("5.9")
@pytest.mark.parametrize(
    "tree",
    [
        node("root", data=b"[%s]" % b",".join([b'"$(params.day)"'] * 200)),
        node("root", data=b'"%s"' % (b"$(params.day)" * 200)),
        node("root", *(node(f"n{index}", data=b'"$(params.day)"') for index in range(90))),
        node("root", data=b'"$(params.day)"', headers={"h": "$(params.day)" * 200}),
    ],
)
def test_oversized_run_is_rejected_with_bounded_memory(store: StoreDriver, tree: Any) -> None:
    upsert(store, spec(tree))
    before = store.rows()
    parameters_json = '{"day":"%s"}' % ("x" * 200_000)
    tracemalloc.start()
    for dry_run in (False, True):
        outcome = expect_rejection(run(store, parameters_json, dry_run=dry_run))
        assert (outcome.reason, outcome.field) == ("BATCH_TOO_LARGE", "parameters_json")
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 64 << 20
    assert store.rows() == before


@rule("5.9")
def test_oversized_template_is_rejected(store: StoreDriver) -> None:
    data = b'"%s"' % (b"x" * 1_000_000)
    outcome = expect_rejection(
        upsert(store, spec(node("root", *(node(f"n{index}", data=data) for index in range(17)))))
    )
    assert (outcome.reason, outcome.field) == ("BATCH_TOO_LARGE", "template")
    assert upsert(
        store, spec(node("root", *(node(f"n{index}", data=data) for index in range(16))))
    ).template


@rule("5.9")
def test_run_renders_parameters_and_adds_the_flow(store: StoreDriver) -> None:
    upsert(store, spec())
    ran = run(store, headers={"h": "1"})
    assert (ran.existing, ran.flow is not None) == (False, True)
    root = store.job(ran.flow)
    (child,) = children_of(store, ran.flow)
    flow_id = ids.encode(ran.flow.created_ms, ran.flow.number)
    assert child.data == b'{"day":"mon","n":7,"in":"%s"}' % flow_id.encode()
    assert (root.labels, root.headers, child.headers) == ({"day": "mon"}, {"h": "1"}, {"h": "1"})
    assert [ref(job) for job in store.query(ListFlows(template="nightly")).jobs] == [ran.flow]
    assert store.query(ListFlows(template="other")).jobs == []
    assert protocol.FlowsAdded(1, 2) in store.effects
    for parameters_json, named in (
        ("{}", "day"),
        ('{"day":1}', "day"),
        ('{"day":"a","dya":1}', "dya"),
        ("[]", ""),
    ):
        outcome = expect_rejection(run(store, parameters_json))
        assert (outcome.reason, outcome.metadata["parameter"]) == ("PARAMETER_INVALID", named)


@rule("5.9")
@rule("7")
@pytest.mark.parametrize("number", [2**64, -(2**63) - 1, 10**300])
def test_large_integers_are_rendered_exactly(store: StoreDriver, number: int) -> None:
    numbers = (Parameter("n", 3), Parameter("o", 5))
    upsert(store, spec(node("root", data=b'["$(params.n)","$(params.o)"]'), parameters=numbers))
    parameters_json = f'{{"n":{number},"o":{{"n":{number}}}}}'
    ran = run(store, parameters_json, run_key="k")
    assert store.job(ran.flow).data == b'[%d,{"n":%d}]' % (number, number)
    assert run(store, parameters_json, run_key="k").existing
    assert (
        expect_rejection(run(store, '{"n":1,"o":{}}', run_key="k")).reason
        == "IDEMPOTENCY_KEY_REUSED"
    )


@rule("5.9")
@rule("7")
def test_deeply_nested_parameters_never_raise(store: StoreDriver) -> None:
    upsert(store, spec(node("root", data=b'"$(params.o)"'), parameters=(Parameter("o", 5),)))
    for depth in [*range(1, 1_200, 100), *range(880, 1_000)]:
        nested = '{"a":' * depth + "1" + "}" * depth
        outcome = run(store, f'{{"o":{nested}}}', run_key=f"k{depth}")
        assert isinstance(outcome, RanTemplate) or outcome.reason == "PARAMETER_INVALID"


@rule("5.9")
def test_dry_run_renders_and_writes_nothing(store: StoreDriver) -> None:
    upsert(store, spec())
    before = store.rows()
    ran = run(store, dry_run=True, run_key="k")
    assert ran.flow is None
    assert ran.nodes[1].job.data == b'{"day":"mon","n":7,"in":"dry-run"}'
    assert store.rows() == before


@rule("5.9")
def test_repeated_run_key_returns_the_same_flow_after_template_edits(store: StoreDriver) -> None:
    upsert(store, spec())
    first = run(store, run_key="k")
    assert run(store, run_key="k").flow == first.flow
    # Passing a default explicitly counts as the same parameters.
    filled = run(store, '{"count":7,"day":"mon"}', run_key="k", expected_spec_hash="other")
    assert (filled.existing, filled.flow) == (True, first.flow)
    upsert(
        store,
        spec(
            node("moved", queue="post"), parameters=(Parameter("day"), Parameter("new", 0, '"x"'))
        ),
    )
    again = run(store, run_key="k")
    assert (again.existing, again.flow, again.content_hash) == (
        True,
        first.flow,
        first.content_hash,
    )
    outcome = expect_rejection(run(store, '{"day":"tue"}', run_key="k"))
    assert (outcome.reason, outcome.metadata["flow_id"]) == (
        "IDEMPOTENCY_KEY_REUSED",
        ids.encode(first.flow.created_ms, first.flow.number),
    )
    receipt = store.query(GetReceipt("mail", "root", "tpl:nightly:k")).receipt
    assert (receipt.ref, receipt.flow) == (first.flow, first.flow)
    store.send(DeleteTemplate("nightly"))
    assert run(store, run_key="k").flow == first.flow
    assert expect_rejection(run(store, run_key="other")).reason == "TEMPLATE_NOT_FOUND"


@rule("5.9")
def test_run_key_can_be_reused_after_its_receipt_expires(store: StoreDriver) -> None:
    upsert(store, spec(node("root", policy=policy(receipt_ttl_ms=5)), parameters=()))
    first = run(store, "", run_key="k")
    store.settle(complete(store.start()))
    store.clock.advance(10)
    assert run(store, "", run_key="k").flow != first.flow


@rule("5.9")
def test_run_checks_the_expected_spec_hash(store: StoreDriver) -> None:
    upsert(store, spec(), owner=OWNER)
    outcome = expect_rejection(run(store, expected_spec_hash="sha:0"))
    assert (outcome.reason, outcome.metadata) == ("REVISION_MISMATCH", {"revision": "sha:1"})
    assert run(store, expected_spec_hash="sha:1").flow is not None


@rule("5.9")
def test_template_list_is_sorted_and_omits_nodes_and_unauthorized_templates(
    store: StoreDriver,
) -> None:
    for name, queue in (("a1", "mail"), ("a2", "post"), ("b", "mail")):
        tree = node("root", queue=queue)
        store.send(UpsertTemplate(name, spec(tree, parameters=())))
    page = store.query(ListTemplates(limit=2))
    assert ([template.name for template in page.templates], page.next) == (["a1", "a2"], "a2")
    assert [template.name for template in store.query(ListTemplates(after="a2")).templates] == ["b"]
    assert [
        (template.name, template.node_count, template.spec.nodes)
        for template in store.query(ListTemplates("a")).templates
    ] == [
        ("a1", 1, []),
        ("a2", 1, []),
    ]
    assert [template.name for template in store.query(ListTemplates(allowed=["p*"])).templates] == [
        "a2"
    ]


@rule("5.9")
def test_page_of_templates_ends_early_when_their_parameters_are_large(store: StoreDriver) -> None:
    large = tuple(
        Parameter(f"p{index}", default_json='"%s"' % ("x" * 250_000)) for index in range(12)
    )
    for name in ("a", "b", "c"):
        store.send(UpsertTemplate(name, spec(node("root"), parameters=large)))
    names, page = [], store.query(ListTemplates())
    while page.next:
        names.append([template.name for template in page.templates])
        page = store.query(ListTemplates(after=page.next))
    assert [*names, [template.name for template in page.templates]] == [["a"], ["b"], ["c"]]


@rule("5.9")
@rule("6.2")
def test_tick_creates_one_flow(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    record = tick(store)
    assert record.last_run is not None
    assert (record.last_is_flow, record.run_count, record.last_state) == (
        True,
        1,
        State.WAITING_CHILDREN,
    )
    root, (child,) = store.job(record.last_run), children_of(store, record.last_run)
    assert {(item.scheduler, item.tick_at_ms) for item in (root, child)} == {
        ("hourly", record.last_tick_at_ms)
    }
    assert root.labels == {"day": "2027-01-15"}
    added = [item for item in store.effects if isinstance(item, protocol.Added)]
    assert added == [protocol.Added("mail", 2, source="scheduler")]
    store.send(FireDue([record.uid], 0))
    assert store.query(GetScheduler("hourly")).scheduler.run_count == 1


@rule("6.6")
def test_forbid_skips_ticks_until_the_whole_flow_finishes(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.FORBID)
    tick(store)
    store.settle(complete(store.start()))
    assert tick(store).skipped_count == 1
    store.settle(complete(store.start()))
    assert tick(store).run_count == 2


@rule("5.5")
@rule("6.6")
def test_merged_nodes_belong_to_the_scheduled_run(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.FORBID)
    record = tick(store)
    assert record.last_run is not None
    running = store.start()
    merged = merge(store, node("late", node("later")), lease=lease(running))
    for item in map(store.job, merged.nodes):
        assert (item.scheduler, item.tick_at_ms) == ("hourly", record.last_tick_at_ms)
    store.cancel(record.last_run)
    store.cancel(JobRef(running.number, running.created_ms))
    assert store.settle_one(complete(running)) is State.CANCELLED
    assert tick(store).skipped_count == 1
    for name in ("later", "late"):
        delivery = store.start()
        assert (delivery.name, delivery.scheduler) == (name, "hourly")
        store.settle(complete(delivery))
    assert tick(store).run_count == 2


@rule("5.5")
@rule("6.7")
def test_merge_works_after_the_scheduler_is_deleted(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    tick(store)
    store.send(DeleteScheduler("hourly"))
    merged = merge(store, node("late"), lease=lease(store.start()))
    assert store.job(merged.nodes[0]).scheduler == "hourly"


@rule("6.6")
def test_replace_cancels_the_whole_flow(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.REPLACE)
    first = tick(store).last_run
    assert first is not None
    running = store.start()
    second = tick(store).last_run
    assert (store.job(first).state, store.job(first).caused_by) == (State.CANCELLED, second)
    assert store.settle_one(complete(running)) is State.CANCELLED


@rule("6.6")
def test_replacement_flow_takes_over_singleton_keys(store: StoreDriver) -> None:
    upsert(store, spec(node("root", node("load", key="only one", singleton=True)), parameters=()))
    define(store, "{}", concurrency_policy=Concurrency.REPLACE, catch_up=CatchUp.ALL)
    uid = tick(store).uid
    store.clock.advance(3 * HOUR)
    store.send(FireDue([uid], store.now_ms))
    record = store.query(GetScheduler("hourly")).scheduler
    assert (record.run_count, record.skipped_count, record.problem_reason) == (4, 0, "")
    assert len(store.claim(9)) == 1


@rule("6.6")
def test_flow_is_not_cancelled_if_its_replacement_is_rejected(store: StoreDriver) -> None:
    upsert(
        store,
        spec(
            node("root", node("load", key="only one", singleton=True), node("other")), parameters=()
        ),
    )
    define(store, "{}", concurrency_policy=Concurrency.REPLACE)
    first = tick(store).last_run
    assert first is not None
    running = store.start()
    rows = store.rows()["jobs"]
    assert tick(store).problem_reason == "IDEMPOTENCY_KEY_REUSED"
    assert store.rows()["jobs"] == rows
    assert store.settle_one(complete(running)) is State.COMPLETED


@rule("6.7")
def test_trigger_runs_the_template_and_is_idempotent_by_key(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    first = store.send(TriggerScheduler("hourly", "k"))
    assert (first.is_flow, first.existing) == (True, False)
    again = store.send(TriggerScheduler("hourly", "k"))
    assert (again.run, again.is_flow, again.existing) == (first.run, True, True)
    assert store.query(GetScheduler("hourly")).scheduler.last_is_flow


@rule("5.9")
@rule("6.4")
def test_ticks_are_skipped_while_the_template_is_missing(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    in_use = expect_rejection(store.send(DeleteTemplate("nightly")))
    assert (in_use.reason, in_use.metadata) == ("TEMPLATE_IN_USE", {"scheduler": "hourly"})
    assert store.send(DeleteTemplate("nightly", force=True)) == DeletedTemplate(True)
    record = tick(store)
    assert (record.skipped_count, record.problem_reason) == (1, "TEMPLATE_NOT_FOUND")
    assert expect_rejection(store.send(TriggerScheduler("hourly"))).reason == "TEMPLATE_NOT_FOUND"
    upsert(store, spec())
    record = tick(store)
    assert (record.run_count, record.problem_reason) == (1, "")


@rule("5.9")
def test_scheduler_requires_an_existing_template_and_valid_parameters(store: StoreDriver) -> None:
    missing = expect_rejection(define(store))
    assert (missing.reason, missing.field) == ("TEMPLATE_NOT_FOUND", "scheduler.spec.flow.template")
    upsert(store, spec())
    for wrong in ("{}", '{"day":"$(params.day)"}', '{"day":7}'):
        outcome = expect_rejection(define(store, wrong))
        assert (outcome.reason, outcome.field) == (
            "PARAMETER_INVALID",
            "scheduler.spec.flow.parameters_json",
        )
    assert not isinstance(define(store), Rejection)
    criteria = ListSchedulers(flow_template="nightly")
    assert [record.name for record in store.query(criteria).schedulers] == ["hourly"]
    assert store.query(ListSchedulers(flow_template="other")).schedulers == []
    assert store.query(ListSchedulers(allowed=["mail"])).schedulers == []


@rule("5.9")
@rule("7")
def test_unknown_time_zone_rejects_triggers_and_skips_ticks(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, time_zone="Atlantis/Gone")
    outcome = expect_rejection(store.send(TriggerScheduler("hourly", "")))
    assert (outcome.reason, outcome.metadata) == (
        "TIME_ZONE_UNKNOWN",
        {"time_zone": "Atlantis/Gone"},
    )
    assert tick(store).skipped_count == 1
    assert store.store.counts() == {}


def test_new_job_fields_do_not_change_the_digest_of_a_rendered_job():
    job = NewJob(
        "q", "n", b"1", key="k", headers={"b": "1", "a": "2"}, policy=PolicyPatch(5, Backoff())
    )
    released = "c34ed652c8d688738a9abe396d6883468fbfc07ad1ad7cfa969987da271f5618"
    assert with_digest(job).digest.hex() == released
    assert (
        with_digest(msgspec.structs.replace(job, deduplication=Deduplication("d"))).digest.hex()
        != released
    )


@rule("6.9")
async def test_name_of_a_deleted_template_is_reserved_for_the_queues_of_the_template_around_it(api):
    outer = {"graph": {"steps": [{"name": "ship", "template": {"name": "deploy"}}]}}
    await api.call(
        "UpsertFlowTemplate",
        template={"name": "deploy", "root": {"job": {"queue": "prod", "name": "x"}}},
    )
    await api.call("UpsertFlowTemplate", template={"name": "release", "root": outer})
    await api.call("DeleteFlowTemplate", name="deploy")
    await api.engine.settle()
    database = api.store.database
    assert (
        definition_scopes.check_template_users(database, "deploy", ["team"]).reason
        == "SCOPE_MISSING"
    )
    assert definition_scopes.check_template_users(database, "deploy", ["prod"]) is None


@rule("6.9")
async def test_name_of_a_deleted_template_is_reserved_for_the_queue_of_a_flow_that_nests_it(api):
    await api.call(
        "UpsertFlowTemplate",
        template={"name": "deploy", "root": {"job": {"queue": "prod", "name": "x"}}},
    )
    steps = [
        {"name": "go", "signal": {}},
        {"name": "ship", "depends_on": ["go"], "template": {"name": "deploy"}},
    ]
    await api.call("AddFlow", root={"graph": {"steps": steps}})
    await api.call("DeleteFlowTemplate", name="deploy")
    await api.engine.settle()
    database = api.store.database
    assert (
        definition_scopes.check_template_users(database, "deploy", ["team"]).reason
        == "SCOPE_MISSING"
    )
    assert definition_scopes.check_template_users(database, "deploy", ["prod"]) is None
