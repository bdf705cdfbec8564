"""Helpers for building graphs as the API would receive them, and for running them on a store."""

import json
from collections.abc import Iterator
from typing import Any

from msgspec.structs import replace

from anvilmq_broker.domain.flows import graph
from anvilmq_broker.domain.flows.parameters import Parameter
from anvilmq_broker.domain.messages.adding import PolicyPatch
from anvilmq_broker.domain.messages.admin import BulkAction, BulkBatch
from anvilmq_broker.domain.messages.approvals import DecideApproval, ListApprovals
from anvilmq_broker.domain.messages.attempts import Delivery
from anvilmq_broker.domain.messages.checkpoints import SendSignal
from anvilmq_broker.domain.messages.common import ErrorInfo, JobRef
from anvilmq_broker.domain.messages.flows import (
    AddedFlows,
    AddFlows,
    FlowTree,
    GetFlow,
    ListFlows,
    MergeFlow,
    NewNode,
    PlanRetry,
    RetryFlow,
)
from anvilmq_broker.domain.messages.graphs import RunLimit
from anvilmq_broker.domain.messages.jobs import CancelJob, DeleteJob, JobFilter, JobRecord, RetryJob
from anvilmq_broker.domain.messages.long_calls import RunDeferred
from anvilmq_broker.domain.messages.maintenance import Trim
from anvilmq_broker.domain.messages.queues import GetQueue, ListQueues
from anvilmq_broker.domain.messages.storage import GetStorageInfo
from anvilmq_broker.domain.messages.templates import (
    DeleteTemplate,
    RunTemplate,
    TemplateSpec,
    UpsertTemplate,
)
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.gateway import limits
from anvilmq_broker.gateway.convert.graphs import parse_graph
from anvilmq_broker.gateway.convert.job_specs import parse_job_spec
from anvilmq_broker.store import retention_timers
from anvilmq_broker.store.handlers.maintenance import kept_jobs
from anvilmq_broker.store.handlers.trees import flow_sizes
from anvilmq_broker.store.rows import lapsed_jobs
from anvilmq_broker.store.schema import count_key
from anvilmq_proto.v1 import types_pb2
from tests.support import bundles
from tests.support.store_driver import StoreDriver

_SKIPS: dict[int, str] = {
    FinishReason.CONDITION_NOT_MET: "skipped",
    FinishReason.DEPENDENCY_FAILED: "skipped_by_failure",
}


def step(name: str, *depends_on: str, data: Any = None, **options: Any) -> types_pb2.Step:
    """Build a step whose job has the step's name and one attempt.

    The options are `signal` (a timeout), `for_each`, `when` (a value and a list), `job` (JobSpec
    fields), `template` (a name, whose parameters are the data) and the fields of Step.
    """
    if "signal" in options:
        options["signal"] = {"timeout_ms": options["signal"]}
    elif "template" in options:
        options["template"] = {
            "name": options["template"],
            "parameters_json": json.dumps(data or {}),
        }
    else:
        payload = b"" if data is None else json.dumps(data).encode()
        defaults = {
            "queue": bundles.QUEUE,
            "name": name,
            "data": payload,
            "policy": {"max_attempts": 1},
        }
        options["job"] = defaults | options.get("job", {})
    if "for_each" in options:
        options["for_each_json"] = json.dumps(options.pop("for_each"))
    if isinstance(when := options.get("when"), tuple):
        options["when"] = {"value_json": json.dumps(when[0]), "in_json": map(json.dumps, when[1])}
    if "run_if" in options:
        options["run_if"] = f"RUN_IF_{options['run_if'].upper()}"
    return types_pb2.Step(name=name, depends_on=depends_on, **options)


def root(*steps: types_pb2.Step, **fields: Any) -> types_pb2.FlowNode:
    return types_pb2.FlowNode(graph=types_pb2.Graph(steps=steps, **fields))


def template_nodes(*steps: types_pb2.Step, **fields: Any) -> list[NewNode]:
    """Parse steps without compiling them."""
    bounds = limits.Limits()
    return parse_graph(
        root(*steps, **fields),
        "root",
        lambda spec, **_: parse_job_spec(spec, bounds, in_flow=True),
        bounds,
    )


def compiled_nodes(*steps: types_pb2.Step, **fields: Any) -> list[NewNode]:
    nodes = template_nodes(*steps, **fields)
    assert graph.check(nodes, None, "root") is None
    return [graph.compile_step(node, {}) for node in nodes]


def store_template(
    store: StoreDriver, name: str, *steps: types_pb2.Step, params: Any = (), **fields: Any
) -> Any:
    """Store a graph as a template whose parameters, given by name, are required integers."""
    return store.send(
        UpsertTemplate(
            name,
            TemplateSpec(template_nodes(*steps, **fields), [Parameter(one, 2) for one in params]),
        )
    )


def add_graph(store: StoreDriver, *steps: types_pb2.Step, **fields: Any) -> RunningGraph:
    added = store.send(AddFlows([compiled_nodes(*steps, **fields)]))
    assert isinstance(added, AddedFlows), added
    return RunningGraph(store, added.roots[0])


def run_deferred_work(store: StoreDriver) -> int:
    """Run the store's deferred tasks as the engine would, and return their number."""
    count = 0
    while store.store.has_deferred_work():
        store.send(RunDeferred())
        count += 1
    return count


def state_of(job: JobRecord) -> str:
    """Return a node's state in lowercase, with the two kinds of skip as states of their own."""
    return _SKIPS.get(job.finish_reason, job.state.name.lower())


def _key(tree: FlowTree) -> str:
    assert tree.job.node is not None
    return tree.job.node.key


class RunningGraph:
    """A stored graph. Nodes are addressed as "step", "step/item" and so on, and the root as ""."""

    def __init__(self, store: StoreDriver, ref: JobRef) -> None:
        self.store = store
        self.ref = ref

    def records(self) -> dict[str, JobRecord]:
        tree: FlowTree = self.store.query(GetFlow(self.ref, depth=100, max_children=1_000)).root
        records, level = dict[str, JobRecord](), {"": tree}
        while level:
            records |= {path: node.job for path, node in level.items()}
            level = {
                f"{path}/{_key(child)}".lstrip("/"): child
                for path, node in level.items()
                for child in node.children
            }
        return records

    def __getitem__(self, path: str) -> JobRef:
        return bundles.ref(self.records()[path])

    def job(self, path: str) -> JobRecord:
        return self.store.job(self[path])

    def states(self) -> dict[str, str]:
        return {path: state_of(job) for path, job in self.records().items()}

    def result(self, path: str = "") -> Any:
        return json.loads(self.job(path).result)

    def start(self, name: str, queue: str = bundles.QUEUE) -> Delivery:
        """Start the next job, which must have this name."""
        delivery = self.store.start(queue)
        assert delivery.name == name
        return delivery

    def complete(self, name: str, result: Any = None) -> Any:
        """Run the next job successfully, and return its payload."""
        delivery = self.start(name)
        self.store.settle_one(
            bundles.complete(delivery, b"" if result is None else json.dumps(result).encode())
        )
        return json.loads(delivery.data or "null")

    def fail(self, name: str) -> None:
        self.store.settle_one(bundles.fail(self.start(name)))

    def signal(self, name: str, value: Any = True) -> Any:
        return self.store.send(SendSignal(self.ref, name, json.dumps(value).encode()))


def workload(store: StoreDriver) -> Iterator[str]:
    """Run every statement for graphs, yielding a label after each operation."""
    job = {"queue": "graphs"}
    graph = add_graph(
        store,
        step("list", job=job),
        step("each", data="$(item)", for_each="$(steps.list.result)", job=job),
        step("approve", "each", signal=60_000),
    )
    yield "add a graph"
    graph.job("each")
    yield "explain a step that waits for another"
    for result in (b"[1, 2]", b"1", b"2"):
        store.settle(bundles.complete(store.start("graphs"), result))
    graph.job("approve")
    store.query(GetFlow(graph["each"], subtree_only=True))
    store.query(ListApprovals(include_data=True))
    store.query(ListFlows(awaiting_approval=True))
    store.send(DecideApproval(graph.ref, "approve", True))
    yield "run a graph"
    store.send(RetryJob(graph["list"], force=True))
    store.send(DeleteJob(graph.ref))
    yield "retry and delete a graph"
    report = step("report", data="$(flow.state)", job=job)
    store_template(store, "nested", step("inner", job=job), finally_steps=[report])
    graph = add_graph(store, step("each", template="nested", for_each=[1]))
    for _ in range(2):
        store.settle(bundles.complete(store.start("graphs"), b"1"))
    yield "run a nested template"
    store.send(RetryJob(graph["each"], force=True))
    store.send(CancelJob(graph["each"]))
    store.send(DeleteJob(graph.ref, force=True))
    store.send(DeleteTemplate("nested"))
    yield "retry and delete a nested template"
    graph = add_graph(store, step("each", for_each=[1, 2], parallelism=1, max_failures=0, job=job))
    store.settle(bundles.fail(store.start("graphs"), non_retryable=True))
    store.send(DeleteJob(graph.ref))
    yield "stop a loop at its first failure"
    pinned = TemplateSpec(
        template_nodes(step("first", job=job), step("then", "first", template="nested")),
        pins_runs=True,
    )
    store_template(store, "nested", step("inner", job=job))
    store.send(UpsertTemplate("pinned", pinned))
    graph = RunningGraph(store, store.send(RunTemplate("pinned")).flow)
    store.send(DeleteTemplate("nested"))
    graph.job("first")
    store.settle(bundles.complete(store.start("graphs")))
    store.settle(
        replace(bundles.fail(store.start("graphs")), error=ErrorInfo("HandlerRemoved", ""))
    )
    store.send(BulkBatch(BulkAction.RETRY, JobFilter("graphs", [State.FAILED]), 10, dry_run=True))
    store.send(RetryJob(graph["first"], force=True))
    store.send(DeleteJob(graph.ref))
    store.send(DeleteTemplate("pinned"))
    yield "run a pinned template"
    store.send(
        UpsertTemplate(
            "limited",
            TemplateSpec(template_nodes(step("only", job=job)), concurrency=RunLimit("limited")),
        )
    )
    first, second = (RunningGraph(store, store.send(RunTemplate("limited")).flow) for _ in range(2))
    second.job("only")
    store.store.waiting_run_counts(10)
    stopping = store.start("graphs")
    store.send(CancelJob(first.ref))
    store.settle(bundles.complete(stopping))
    for graph in (first, second):
        store.send(DeleteJob(graph.ref))
    yield "pass a slot on"
    brief = job | {"policy": {"retain_completed_ms": 1}}
    nodes = template_nodes(step("only", job=brief))
    store.send(UpsertTemplate("limited", TemplateSpec(nodes, concurrency=RunLimit("limited"))))
    outer = add_graph(store, step("inner", template="limited"))
    parent, extra = store.start("graphs"), NewNode(bundles.new_job("graphs"), key="extra")
    store.send(MergeFlow([extra], lease=bundles.lease(parent)))
    store.settle(bundles.fail(store.start("graphs"), non_retryable=True))
    store.settle(bundles.fail(parent, non_retryable=True))
    store.send(RetryJob(bundles.ref(parent), force=True))
    store.settle(bundles.complete(store.start("graphs")))
    store.send(
        MergeFlow(
            [replace(extra, key="call")],
            lease=bundles.lease(parent := store.start("graphs")),
            call=True,
        )
    )
    store.settle(bundles.complete(parent))
    store.clock.advance(2)
    store.send(Trim(jobs=[parent.number]))
    store.settle(bundles.complete(store.start("graphs")))
    store.send(DeleteJob(outer.ref))
    store.send(DeleteTemplate("limited"))
    yield "keep the slot of a nested run"
    yield from _limit_edit_workload(store)
    yield from _kept_jobs_workload(store)
    store.add(*[bundles.new_job("graphs", group_id="one")] * 2)
    child = NewNode(bundles.new_job("graphs", group_id="two"), key="call")
    store.send(MergeFlow([child], lease=bundles.lease(store.start("graphs")), call=True))
    store.query(GetQueue("graphs"))
    store.query(GetStorageInfo(skip_counts=True))
    store.send(BulkBatch(BulkAction.DELETE, JobFilter("graphs"), 10, force=True))
    yield "call into another group"


def _kept_jobs_workload(store: StoreDriver) -> Iterator[str]:
    graph = add_graph(
        store, step("each", for_each=[1], job={"queue": "kept"}), step("approve", "each", signal=0)
    )
    store.settle(bundles.complete(store.start("kept")))
    store.send(bundles.configure("kept", defaults=PolicyPatch(retain_completed_ms=1_000)))
    item = graph["each/0"]
    # A whole pass would also remove the expired jobs of the backlog.
    batch: Any = store.store.begin(store.now_ms)
    key = count_key(batch.find_queue("kept").id, State.COMPLETED)
    kept_jobs.keep(batch, {item.number: kept_jobs.Expiry(is_over_count=True, cutoff_ms=0)})
    retention_timers.due_times(batch.db, [key], batch)
    batch.db.run("kept_completed_sizes", batch.find_queue("kept").id, 10)
    flow_sizes.count_exempt(batch, graph.ref.number)
    lapsed_jobs.among(batch.db, [item.number])
    batch.db.run_each("free_custom_ids", [item.number], store.now_ms)
    batch.db.run_each("hold_custom_ids", [item.number])
    kept_jobs.release_expired(batch, key, 10)
    batch.commit()
    store.send(DeleteJob(graph.ref))
    yield "keep the jobs of a graph"


def _limit_edit_workload(store: StoreDriver) -> Iterator[str]:
    def put(limit: RunLimit) -> None:
        nodes = template_nodes(step("only", job={"queue": "graphs"}))
        store.send(UpsertTemplate("limited", TemplateSpec(nodes, concurrency=limit)))

    put(RunLimit("limited", timeout_ms=1))
    failed = RunningGraph(store, store.send(RunTemplate("limited")).flow)
    store.settle(bundles.fail(store.start("graphs")))
    holder = RunningGraph(store, store.send(RunTemplate("limited")).flow)
    store.reap(timed_out=[bundles.lease(store.start("graphs"))])
    store.send(RetryFlow(failed.ref))
    store.query(ListQueues("graphs", include_failures=True))
    store.clock.advance(2)
    store.reap(expired=[failed.ref])
    yield "time out an attempt and a retry of a limited run"
    outer = add_graph(
        store, step("first", signal=0), finally_steps=[step("undo", template="limited")]
    )
    store.send(CancelJob(outer.ref))
    put(RunLimit("limited", 2, key="$(run.date)"))
    store.send(PlanRetry(RetryFlow(failed.ref)))
    store.send(RetryFlow(failed.ref))
    for run in (failed, holder, outer):
        store.send(DeleteJob(run.ref, force=True))
    store.send(DeleteTemplate("limited"))
    yield "edit a limit"
