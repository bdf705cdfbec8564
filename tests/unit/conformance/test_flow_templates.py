"""Stored trees: edits, runs, and recurring definitions that run them."""

import tracemalloc
from typing import Any

import pytest

from anvilmq_broker.domain import commands, ids
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.queues import limits
from anvilmq_broker.domain.schedules.definitions import Outcome
from anvilmq_broker.domain.state import CatchUp, Concurrency, State
from anvilmq_broker.store import protocol
from tests.support.bundles import complete, lease, policy, ref
from tests.support.rules import rule
from tests.support.store_driver import StoreDriver
from tests.support.trees import flat, merge, node

OWNER = commands.Owner("FlowTemplate", "team", "nightly", "u1", 3, "sha:1", "m")
DAY = Parameter("day")
COUNT = Parameter("count", 2, "7")
HOUR = 3_600_000


def spec(*tops: Any, parameters: tuple[Parameter, ...] = (DAY, COUNT)) -> commands.TemplateSpec:
    """A template of a root with one child, which speak of the day and the count."""
    child = node("load", data=b'{"day":"$(params.day)","n":"$(params.count)","in":"$(run.id)"}')
    tree = tops[0] if tops else node("root", child, labels={"day": "$(params.day)"})
    return commands.TemplateSpec(flat(tree), list(parameters))


def upsert(store: StoreDriver, content: commands.TemplateSpec, **options: Any) -> Any:
    return store.send(commands.UpsertTemplate("nightly", content, **options))


def run(store: StoreDriver, parameters_json: str = '{"day":"mon"}', **options: Any) -> Any:
    return store.send(commands.RunTemplate("nightly", parameters_json, **options))


def refusal(outcome: Any) -> Rejection:
    assert isinstance(outcome, Rejection), outcome
    return outcome


def below(store: StoreDriver, root: commands.JobRef) -> list[commands.JobRecord]:
    """The whole children of a job."""
    return [store.job(it.ref) for it in store.query(commands.GetChildren(root)).children]


@rule("5.9")
def test_an_upsert_is_idempotent_by_content(store: StoreDriver) -> None:
    made = upsert(store, spec())
    assert (made.outcome, made.template.node_count) == (Outcome.CREATED, 2)
    before = store.rows()
    store.clock.advance(5)
    assert upsert(store, spec()).outcome == Outcome.UNCHANGED
    assert upsert(store, spec(), dry_run=True).outcome == Outcome.UNCHANGED
    assert upsert(store, spec(parameters=(DAY, COUNT, Parameter("more"))), dry_run=True).outcome == Outcome.UPDATED
    assert store.rows() == before
    changed = upsert(store, spec(parameters=(DAY, COUNT, Parameter("more"))))
    assert (changed.outcome, changed.template.updated_at_ms) == (Outcome.UPDATED, store.now_ms)
    assert changed.template.content_hash != made.template.content_hash
    assert store.query(commands.GetTemplate("nightly")).template == changed.template
    assert refusal(store.query(commands.GetTemplate("none"))).reason == "TEMPLATE_NOT_FOUND"


@rule("5.9")
@rule("6.7")
def test_an_owned_template_is_its_owners_alone(store: StoreDriver) -> None:
    upsert(store, spec())
    assert refusal(upsert(store, spec(), owner=OWNER)).reason == "NAME_CONFLICT"
    assert upsert(store, spec(), owner=OWNER, adopt=True).outcome == Outcome.UPDATED
    owned = refusal(upsert(store, spec()))
    assert (owned.reason, "template 'nightly'" in owned.message) == ("OWNED_BY_CRD", True)
    older = commands.Owner("FlowTemplate", "team", "nightly", "u1", 2)
    assert upsert(store, spec(parameters=(DAY, COUNT, Parameter("z"))), owner=older).outcome == Outcome.STALE_GENERATION
    other = commands.Owner("FlowTemplate", "team", "other", "u2", 9)
    assert refusal(upsert(store, spec(), owner=other)).reason == "NAME_CONFLICT"
    assert refusal(store.send(commands.DeleteTemplate("nightly"))).reason == "OWNED_BY_CRD"
    assert store.send(commands.DeleteTemplate("nightly", other)) == commands.DeletedTemplate(False)
    listed = store.query(commands.ListDefinitions()).definitions
    assert [(it.type, it.name, it.owner) for it in listed] == [(2, "nightly", OWNER)]
    assert store.send(commands.ReleaseDefinition("nightly", other, 2)) == commands.ReleasedDefinition(False)
    assert store.send(commands.ReleaseDefinition("nightly", OWNER, 2)) == commands.ReleasedDefinition(True)
    assert store.query(commands.ListDefinitions()).definitions == []
    assert store.send(commands.DeleteTemplate("nightly")) == commands.DeletedTemplate(True)
    assert store.send(commands.DeleteTemplate("nightly", allow_missing=True)) == commands.DeletedTemplate(False)
    assert refusal(store.send(commands.DeleteTemplate("nightly"))).reason == "TEMPLATE_NOT_FOUND"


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
def test_a_template_that_could_not_run_is_refused_with_the_path(store: StoreDriver, tree: Any, field: str) -> None:
    before = store.rows()
    outcome = refusal(upsert(store, spec(tree)))
    assert (outcome.reason, outcome.field) == ("TEMPLATE_INVALID", field)
    assert store.rows() == before


@rule("5.6")
@rule("5.9")
@pytest.mark.parametrize("bounds", [limits.Limits(max_flow_depth=2, max_payload_bytes=1_024)])
def test_the_bounds_of_flows_hold_for_templates_and_what_they_render(store: StoreDriver) -> None:
    assert refusal(upsert(store, spec(node("a", node("b", node("c")))))).reason == "FLOW_TOO_DEEP"
    upsert(store, spec())
    before = store.rows()
    long = refusal(run(store, '{"day":"%s"}' % ("x" * 129)))
    assert (long.reason, long.field) == ("INVALID_FIELD", "root.job.labels.day")
    upsert(store, spec(node("root", node("a", data=b'"$(params.day)"'))))
    large = refusal(run(store, '{"day":"%s"}' % ("x" * 2_000)))
    assert (large.reason, large.field) == ("PAYLOAD_TOO_LARGE", "root.children[0].job.data")
    assert store.rows()["jobs"] == before["jobs"] == []


@rule("5.6")
@rule("5.9")
@pytest.mark.parametrize(
    "tree",
    [
        node("root", data=b"[%s]" % b",".join([b'"$(params.day)"'] * 200)),
        node("root", data=b'"%s"' % (b"$(params.day)" * 200)),
        node("root", *(node(f"n{place}", data=b'"$(params.day)"') for place in range(90))),
        node("root", data=b'"$(params.day)"', headers={"h": "$(params.day)" * 200}),
    ],
)
def test_a_run_that_would_be_huge_is_refused_before_it_is_made(store: StoreDriver, tree: Any) -> None:
    upsert(store, spec(tree))
    before = store.rows()
    parameters_json = '{"day":"%s"}' % ("x" * 200_000)
    tracemalloc.start()
    for dry_run in (False, True):
        outcome = refusal(run(store, parameters_json, dry_run=dry_run))
        assert (outcome.reason, outcome.field) == ("BATCH_TOO_LARGE", "parameters_json")
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 64 << 20
    assert store.rows() == before


@rule("5.9")
def test_a_template_that_no_answer_could_hold_is_not_stored(store: StoreDriver) -> None:
    data = b'"%s"' % (b"x" * 1_000_000)
    outcome = refusal(upsert(store, spec(node("root", *(node(f"n{place}", data=data) for place in range(17))))))
    assert (outcome.reason, outcome.field) == ("BATCH_TOO_LARGE", "template")
    assert upsert(store, spec(node("root", *(node(f"n{place}", data=data) for place in range(16))))).template


@rule("5.9")
def test_a_run_renders_parameters_and_adds_the_flow(store: StoreDriver) -> None:
    upsert(store, spec())
    ran = run(store, headers={"h": "1"})
    assert (ran.existing, ran.flow is not None) == (False, True)
    root = store.job(ran.flow)
    (child,) = below(store, ran.flow)
    flow_id = ids.encode(ran.flow.created_ms, ran.flow.number)
    assert child.data == b'{"day":"mon","n":7,"in":"%s"}' % flow_id.encode()
    assert (root.labels, root.headers, child.headers) == ({"day": "mon"}, {"h": "1"}, {"h": "1"})
    assert [ref(it) for it in store.query(commands.ListFlows(template="nightly")).jobs] == [ran.flow]
    assert store.query(commands.ListFlows(template="other")).jobs == []
    assert protocol.FlowsAdded(1, 2) in store.effects
    for parameters_json, named in (("{}", "day"), ('{"day":1}', "day"), ('{"day":"a","dya":1}', "dya"), ("[]", "")):
        outcome = refusal(run(store, parameters_json))
        assert (outcome.reason, outcome.metadata["parameter"]) == ("PARAMETER_INVALID", named)


@rule("5.9")
@rule("7")
@pytest.mark.parametrize("number", [2**64, -(2**63) - 1, 10**300])
def test_a_number_of_any_size_is_rendered_as_it_is(store: StoreDriver, number: int) -> None:
    numbers = (Parameter("n", 3), Parameter("o", 5))
    upsert(store, spec(node("root", data=b'["$(params.n)","$(params.o)"]'), parameters=numbers))
    parameters_json = f'{{"n":{number},"o":{{"n":{number}}}}}'
    ran = run(store, parameters_json, run_key="k")
    assert store.job(ran.flow).data == b'[%d,{"n":%d}]' % (number, number)
    assert run(store, parameters_json, run_key="k").existing
    assert refusal(run(store, '{"n":1,"o":{}}', run_key="k")).reason == "IDEMPOTENCY_KEY_REUSED"


@rule("5.9")
@rule("7")
def test_parameters_nested_to_any_depth_are_taken_or_refused(store: StoreDriver) -> None:
    upsert(store, spec(node("root", data=b'"$(params.o)"'), parameters=(Parameter("o", 5),)))
    for depth in [*range(1, 1_200, 100), *range(880, 1_000)]:
        nested = '{"a":' * depth + "1" + "}" * depth
        outcome = run(store, f'{{"o":{nested}}}', run_key=f"k{depth}")
        assert isinstance(outcome, commands.RanTemplate) or outcome.reason == "PARAMETER_INVALID"


@rule("5.9")
def test_a_dry_run_renders_and_writes_nothing(store: StoreDriver) -> None:
    upsert(store, spec())
    before = store.rows()
    ran = run(store, dry_run=True, run_key="k")
    assert ran.flow is None
    assert ran.nodes[1].job.data == b'{"day":"mon","n":7,"in":"dry-run"}'
    assert store.rows() == before


@rule("5.9")
def test_the_same_run_key_and_parameters_are_the_same_flow_whatever_was_edited_since(store: StoreDriver) -> None:
    upsert(store, spec())
    first = run(store, run_key="k")
    assert run(store, run_key="k").flow == first.flow
    # Defaults filled in, they are the same parameters.
    filled = run(store, '{"count":7,"day":"mon"}', run_key="k", expected_spec_hash="other")
    assert (filled.existing, filled.flow) == (True, first.flow)
    upsert(store, spec(node("moved", queue="post"), parameters=(Parameter("day"), Parameter("new", 0, '"x"'))))
    again = run(store, run_key="k")
    assert (again.existing, again.flow, again.content_hash) == (True, first.flow, first.content_hash)
    outcome = refusal(run(store, '{"day":"tue"}', run_key="k"))
    assert (outcome.reason, outcome.metadata["flow_id"]) == (
        "IDEMPOTENCY_KEY_REUSED",
        ids.encode(first.flow.created_ms, first.flow.number),
    )
    receipt = store.query(commands.GetReceipt("mail", "root", "tpl:nightly:k")).receipt
    assert (receipt.ref, receipt.flow) == (first.flow, first.flow)
    store.send(commands.DeleteTemplate("nightly"))
    assert run(store, run_key="k").flow == first.flow
    assert refusal(run(store, run_key="other")).reason == "TEMPLATE_NOT_FOUND"


@rule("5.9")
def test_a_run_key_is_free_again_when_its_receipt_is_over(store: StoreDriver) -> None:
    upsert(store, spec(node("root", policy=policy(receipt_ttl_ms=5)), parameters=()))
    first = run(store, "", run_key="k")
    store.settle(complete(store.start()))
    store.clock.advance(10)
    assert run(store, "", run_key="k").flow != first.flow


@rule("5.9")
def test_a_caller_may_say_which_version_it_means(store: StoreDriver) -> None:
    upsert(store, spec(), owner=OWNER)
    outcome = refusal(run(store, expected_spec_hash="sha:0"))
    assert (outcome.reason, outcome.metadata) == ("REVISION_MISMATCH", {"revision": "sha:1"})
    assert run(store, expected_spec_hash="sha:1").flow is not None


@rule("5.9")
def test_templates_are_listed_by_name_without_nodes_as_far_as_a_token_reaches(store: StoreDriver) -> None:
    for name, queue in (("a1", "mail"), ("a2", "post"), ("b", "mail")):
        tree = node("root", queue=queue)
        store.send(commands.UpsertTemplate(name, spec(tree, parameters=())))
    page = store.query(commands.ListTemplates(limit=2))
    assert ([it.name for it in page.templates], page.next) == (["a1", "a2"], "a2")
    assert [it.name for it in store.query(commands.ListTemplates(after="a2")).templates] == ["b"]
    assert [(it.name, it.node_count, it.spec.nodes) for it in store.query(commands.ListTemplates("a")).templates] == [
        ("a1", 1, []),
        ("a2", 1, []),
    ]
    assert [it.name for it in store.query(commands.ListTemplates(allowed=["p*"])).templates] == ["a2"]


@rule("5.9")
def test_a_page_of_templates_ends_early_when_their_parameters_are_large(store: StoreDriver) -> None:
    large = tuple(Parameter(f"p{place}", default_json='"%s"' % ("x" * 250_000)) for place in range(12))
    for name in ("a", "b", "c"):
        store.send(commands.UpsertTemplate(name, spec(node("root"), parameters=large)))
    names, page = [], store.query(commands.ListTemplates())
    while page.next:
        names.append([it.name for it in page.templates])
        page = store.query(commands.ListTemplates(after=page.next))
    assert [*names, [it.name for it in page.templates]] == [["a"], ["b"], ["c"]]


# ------------------------------------------------------------------------------------- recurring definitions


def define(store: StoreDriver, parameters_json: str = '{"day":"$(run.date)"}', **fields: Any) -> Any:
    """A definition that runs the template each hour."""
    target = commands.FlowTarget("nightly", parameters_json)
    content = commands.SchedulerSpec(every_ms=HOUR, flow=target, **fields)
    return store.send(commands.UpsertScheduler("hourly", content))


def tick(store: StoreDriver) -> commands.SchedulerRecord:
    """Let the next tick fire; the definition afterwards."""
    found = store.query(commands.GetScheduler("hourly")).scheduler
    store.clock.advance(found.next_tick_at_ms - store.now_ms)
    store.send(commands.FireDue([found.uid], 0))
    scheduler = store.query(commands.GetScheduler("hourly")).scheduler
    assert isinstance(scheduler, commands.SchedulerRecord)
    return scheduler


@rule("5.9")
@rule("6.2")
def test_a_tick_starts_a_flow_in_its_own_transaction(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    found = tick(store)
    assert found.last_run is not None
    assert (found.last_is_flow, found.run_count, found.last_state) == (True, 1, State.WAITING_CHILDREN)
    root, (child,) = store.job(found.last_run), below(store, found.last_run)
    assert {(it.scheduler, it.tick_at_ms) for it in (root, child)} == {("hourly", found.last_tick_at_ms)}
    assert root.labels == {"day": "2027-01-15"}
    added = [it for it in store.effects if isinstance(it, protocol.Added)]
    assert added == [protocol.Added("mail", 2, source="scheduler")]
    store.send(commands.FireDue([found.uid], 0))
    assert store.query(commands.GetScheduler("hourly")).scheduler.run_count == 1


@rule("6.6")
def test_a_flow_goes_on_until_its_last_node_has_ended(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.FORBID)
    tick(store)
    store.settle(complete(store.start()))
    assert tick(store).skipped_count == 1
    store.settle(complete(store.start()))
    assert tick(store).run_count == 2


@rule("5.5")
@rule("6.6")
def test_what_is_merged_into_a_flow_is_of_its_tick_and_goes_on_with_it(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.FORBID)
    found = tick(store)
    assert found.last_run is not None
    running = store.start()
    merged = merge(store, node("late", node("later")), lease=lease(running))
    for it in map(store.job, merged.nodes):
        assert (it.scheduler, it.tick_at_ms) == ("hourly", found.last_tick_at_ms)
    store.cancel(found.last_run)
    store.cancel(commands.JobRef(running.number, running.created_ms))
    assert store.settle_one(complete(running)) is State.CANCELLED
    assert tick(store).skipped_count == 1
    for name in ("later", "late"):
        delivery = store.start()
        assert (delivery.name, delivery.scheduler) == (name, "hourly")
        store.settle(complete(delivery))
    assert tick(store).run_count == 2


@rule("5.5")
@rule("6.7")
def test_a_flow_can_be_merged_into_after_its_definition_is_gone(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    tick(store)
    store.send(commands.DeleteScheduler("hourly"))
    merged = merge(store, node("late"), lease=lease(store.start()))
    assert store.job(merged.nodes[0]).scheduler == "hourly"


@rule("6.6")
def test_a_flow_that_gives_way_is_cancelled_whole(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, concurrency_policy=Concurrency.REPLACE)
    first = tick(store).last_run
    assert first is not None
    running = store.start()
    second = tick(store).last_run
    assert (store.job(first).state, store.job(first).caused_by) == (State.CANCELLED, second)
    assert store.settle_one(complete(running)) is State.CANCELLED


@rule("6.6")
def test_a_flow_leaves_its_singleton_keys_to_the_one_that_takes_its_place(store: StoreDriver) -> None:
    upsert(store, spec(node("root", node("load", key="only one", singleton=True)), parameters=()))
    define(store, "{}", concurrency_policy=Concurrency.REPLACE, catch_up=CatchUp.ALL)
    uid = tick(store).uid
    store.clock.advance(3 * HOUR)
    store.send(commands.FireDue([uid], store.now_ms))
    found = store.query(commands.GetScheduler("hourly")).scheduler
    assert (found.run_count, found.skipped_count, found.problem_reason) == (4, 0, "")
    assert len(store.claim(9)) == 1


@rule("6.6")
def test_a_flow_that_keeps_its_key_is_not_cancelled_for_one_that_cannot_be_made(store: StoreDriver) -> None:
    upsert(store, spec(node("root", node("load", key="only one", singleton=True), node("other")), parameters=()))
    define(store, "{}", concurrency_policy=Concurrency.REPLACE)
    first = tick(store).last_run
    assert first is not None
    running = store.start()
    rows = store.rows()["jobs"]
    assert tick(store).problem_reason == "IDEMPOTENCY_KEY_REUSED"
    assert store.rows()["jobs"] == rows
    assert store.settle_one(complete(running)) is State.COMPLETED


@rule("6.7")
def test_a_trigger_runs_the_template_now_and_repeats_by_key(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    first = store.send(commands.TriggerScheduler("hourly", "k"))
    assert (first.is_flow, first.existing) == (True, False)
    again = store.send(commands.TriggerScheduler("hourly", "k"))
    assert (again.run, again.is_flow, again.existing) == (first.run, True, True)
    assert store.query(commands.GetScheduler("hourly")).scheduler.last_is_flow


@rule("5.9")
@rule("6.4")
def test_a_tick_without_its_template_is_skipped_and_told_until_it_is_back(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store)
    in_use = refusal(store.send(commands.DeleteTemplate("nightly")))
    assert (in_use.reason, in_use.metadata) == ("TEMPLATE_IN_USE", {"scheduler": "hourly"})
    assert store.send(commands.DeleteTemplate("nightly", force=True)) == commands.DeletedTemplate(True)
    found = tick(store)
    assert (found.skipped_count, found.problem_reason) == (1, "TEMPLATE_NOT_FOUND")
    assert refusal(store.send(commands.TriggerScheduler("hourly"))).reason == "TEMPLATE_NOT_FOUND"
    upsert(store, spec())
    found = tick(store)
    assert (found.run_count, found.problem_reason) == (1, "")


@rule("5.9")
def test_a_definition_names_a_template_that_is_there_with_parameters_that_fit(store: StoreDriver) -> None:
    missing = refusal(define(store))
    assert (missing.reason, missing.field) == ("TEMPLATE_NOT_FOUND", "scheduler.spec.flow.template")
    upsert(store, spec())
    for wrong in ("{}", '{"day":"$(params.day)"}', '{"day":7}'):
        outcome = refusal(define(store, wrong))
        assert (outcome.reason, outcome.field) == ("PARAMETER_INVALID", "scheduler.spec.flow.parameters_json")
    assert not isinstance(define(store), Rejection)
    wanted = commands.ListSchedulers(flow_template="nightly")
    assert [it.name for it in store.query(wanted).schedulers] == ["hourly"]
    assert store.query(commands.ListSchedulers(flow_template="other")).schedulers == []
    assert store.query(commands.ListSchedulers(allowed=["mail"])).schedulers == []


@rule("5.9")
@rule("7")
def test_a_date_in_a_zone_that_is_gone_is_refused_and_stops_nothing(store: StoreDriver) -> None:
    upsert(store, spec())
    define(store, time_zone="Atlantis/Gone")
    outcome = refusal(store.send(commands.TriggerScheduler("hourly", "")))
    assert (outcome.reason, outcome.metadata) == ("TIME_ZONE_UNKNOWN", {"time_zone": "Atlantis/Gone"})
    assert tick(store).skipped_count == 1
    assert store.store.counts() == {}
