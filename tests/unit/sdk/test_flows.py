"""Trees of jobs as a program adds, watches and merges them, and as their handlers see them."""

from __future__ import annotations

import asyncio
from typing import Any

import msgspec
import pytest

from anvilmq import Anvil, Job, errors
from anvilmq._attempts import Attempt
from anvilmq._flow_calls import flow_request
from anvilmq._stubs import stub_attempt
from anvilmq.jobs import Spec
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import job_service_pb2, receipt_service_pb2, types_pb2
from tests.unit.sdk.fake_broker import World


class Page(msgspec.Struct):
    """What a child returns."""

    number: int


def jobs_of(app: Anvil) -> tuple[Any, Any]:
    """A job with children, and one for them: defined once in an app."""
    if len(app.registry):
        return tuple(app.registry)  # type: ignore[return-value]

    @app.job(queue="albums")
    async def album(job: Job, args: str) -> str:
        return args

    @app.job(queue="images", max_attempts=5)
    async def resize(job: Job, args: int) -> Page:
        return Page(args)

    return album, resize


def tree(app: Anvil, **options: Any) -> Spec[str]:
    """Three levels."""
    album, resize = jobs_of(app)
    cover = resize.spec(1, on_failure="fail_parent", children={"source": resize.spec(2)})
    spec: Spec[str] = album.spec("a", children={"cover": cover, "back": resize.spec(3)}, **options)
    return spec


def answer(world: World, name: str, *given: Any) -> list[Any]:
    """What the broker answers, one after the other, the last one again and again; the requests it gets."""
    rest, requests = list(given), list[Any]()

    def next_one(request: Any) -> Any:
        kept = type(request)()
        kept.CopyFrom(request)
        requests.append(kept)
        found = rest.pop(0) if len(rest) > 1 else rest[0]
        if isinstance(found, Exception):
            raise found
        return found

    world.broker.answers[name] = next_one
    return requests


def reused(same: bool, **metadata: str) -> errors.IdempotencyKeyReused:
    """The refusal of a key that is in use."""
    return errors.IdempotencyKeyReused(metadata=metadata | ({"same_request": "true"} if same else {}))


def test_a_tree_goes_out_with_keys_policies_and_the_options_of_each_job(world: World) -> None:
    root = flow_request(tree(world.app, labels={"a": "b"})).root
    assert (root.key, root.job.queue, dict(root.job.labels), root.job.data) == ("", "albums", {"a": "b"}, b'"a"')
    cover, back = root.children
    assert (cover.key, cover.on_failure, cover.job.policy.max_attempts) == ("cover", 2, 5)
    assert (back.key, back.on_failure, len(back.children)) == ("back", 0, 0)
    assert [(child.key, child.job.data) for child in cover.children] == [("source", b"2")]


def test_a_policy_that_is_none_is_refused_with_those_there_are(world: World) -> None:
    _, resize = jobs_of(world.app)
    with pytest.raises(
        ValueError, match="must be one of ignore, fail_parent, continue_parent, block_parent, got 'explode'"
    ):
        flow_request(resize.spec(1, on_failure="explode"))


async def test_a_tree_is_refused_where_single_jobs_are_added(world: World) -> None:
    with pytest.raises(TypeError, match="add_bulk does not accept flows"):
        await world.app.add_bulk([tree(world.app)])
    _, resize = jobs_of(world.app)
    with pytest.raises(TypeError, match="schedule does not accept flows"):
        await world.app.schedule("nightly", resize.spec(1, on_failure="ignore"), every="1h")


async def test_a_job_in_place_of_its_spec_is_refused_with_what_to_write(world: World) -> None:
    album, resize = jobs_of(world.app)
    wrong: Any = resize
    with pytest.raises(TypeError, match=r"^add_flow requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        await world.app.add_flow(wrong)
    with pytest.raises(TypeError, match=r"^add_flow requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        await world.app.add_flow_bulk([wrong])
    with pytest.raises(TypeError, match=r"^each add_bulk item must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        await world.app.add_bulk([wrong])
    with pytest.raises(TypeError, match=r"^schedule requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        await world.app.schedule("nightly", wrong, every="1h")
    with pytest.raises(TypeError, match=r"^each child must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        album.spec("a", children={"cover": wrong})
    with pytest.raises(TypeError, match=r"^each child must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"):
        await world.app.add_flow_merge(album, "album-7", {"cover": wrong})
    with pytest.raises(TypeError, match=r"^add_flow requires a Spec, got str\. Create one"):
        await world.app.add_flow("resize")  # type: ignore[arg-type]


async def test_children_without_keys_are_refused_with_what_is_wanted(world: World) -> None:
    album, resize = jobs_of(world.app)
    wrong: Any = [resize.spec(1)]
    with pytest.raises(TypeError, match=r"^children must be a mapping of keys to specs, got list$"):
        album.spec("a", children=wrong)
    with pytest.raises(TypeError, match=r"^children must be a mapping of keys to specs, got list$"):
        await world.app.add_flow_merge(album, "album-7", wrong)


async def test_an_add_whose_answer_got_lost_goes_again_under_a_key_of_its_own(world: World) -> None:
    lost = errors.Unavailable("the connection broke")
    requests = answer(world, "AddFlow", lost, reused(True, flow_id="f1"))
    adding = asyncio.create_task(world.app.add_flow(tree(world.app)))
    await world.advance(30)
    flow = await adding
    assert (flow.id, flow.existing, flow.root.id) == ("f1", False, "f1")
    first, second = requests
    assert first == second
    assert first.root.job.idempotency_key.startswith("anvilmq:")
    assert first.root.job.policy.receipt_ttl_ms == 600_000


async def test_the_same_tree_under_the_users_key_is_the_earlier_flow(world: World) -> None:
    requests = answer(world, "AddFlow", reused(True, flow_id="f1"), reused(False, flow_id="f1"))
    flow = await world.app.add_flow(tree(world.app, idempotency_key="album-7"))
    assert (flow.id, flow.existing) == ("f1", True)
    assert requests[0].root.job.idempotency_key == "album-7"
    with pytest.raises(errors.IdempotencyKeyReused):
        await world.app.add_flow(tree(world.app, idempotency_key="album-7"))


async def test_many_trees_go_out_in_one_call_and_a_repeat_finds_all_of_them(world: World) -> None:
    album, _ = jobs_of(world.app)
    specs = [album.spec("a", idempotency_key="a"), album.spec("b", idempotency_key="b")]
    added = pb.AddFlowBulkResponse(flows=[pb.AddedFlow(flow_id="f1"), pb.AddedFlow(flow_id="f2")])
    requests = answer(world, "AddFlowBulk", added, reused(True, index="0"))
    assert [flow.id for flow in await world.app.add_flow_bulk(specs)] == ["f1", "f2"]
    assert [root.job.idempotency_key for root in requests[0].roots] == ["a", "b"]
    receipts = [
        receipt_service_pb2.GetReceiptResponse(receipt=receipt_service_pb2.Receipt(job_id=it)) for it in ("f1", "f2")
    ]
    answer(world, "GetReceipt", *receipts)
    found = await world.app.add_flow_bulk(specs)
    assert [(flow.id, flow.existing) for flow in found] == [("f1", True), ("f2", True)]
    answer(world, "GetReceipt", receipts[0], errors.ReceiptNotFound("none"))
    with pytest.raises(errors.IdempotencyKeyReused):
        await world.app.add_flow_bulk(specs)


async def test_trees_are_added_under_a_job_found_by_its_key(world: World) -> None:
    album, resize = jobs_of(world.app)
    merged = pb.AddFlowMergeResponse(
        flow_id="f1",
        target_job_id="j1",
        target_state=types_pb2.JOB_STATE_WAITING_CHILDREN,
        children=[pb.AddedNode(key="late", job_id="j2")],
        existing=True,
    )
    requests = answer(world, "AddFlowMerge", merged, errors.FlowTargetTerminal("it ended"))
    found = await world.app.add_flow_merge(album, "album-7", {"late": resize.spec(9)})
    assert (found.flow_id, found.target.id, found.state, found.existing) == ("f1", "j1", "waiting_children", True)
    assert found.children["late"].id == "j2"
    (request,) = requests
    assert (request.key.queue, request.key.name, request.key.idempotency_key) == ("albums", "album", "album-7")
    assert [(child.key, child.job.data) for child in request.children] == [("late", b"9")]
    with pytest.raises(errors.FlowTargetTerminal):
        await world.app.add_flow_merge(album, "album-7", {"later": resize.spec(9)})


@pytest.mark.parametrize("key", ["", 7])
async def test_what_is_no_run_key_is_refused_and_not_taken_for_none(world: World, key: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="run_key: must"):
        await world.app.run_template("import", run_key=key)
    with pytest.raises((TypeError, ValueError), match="run_key: must"):
        await world.app.trigger("nightly", run_key=key)


async def test_a_template_is_run_with_parameters_and_gives_the_flow_with_the_type_of_its_root(world: World) -> None:
    jobs_of(world.app)
    requests = answer(world, "RunFlowTemplate", templates.RunFlowTemplateResponse(flow_id="f1", existing=True))
    root = types_pb2.Job(job_id="f1", queue="albums", name="album")
    answer(world, "GetJob", job_service_pb2.GetJobResponse(job=root))
    flow = await world.app.run_template("import", {"day": "monday", "parts": 2}, run_key="monday")
    assert (flow.id, flow.existing, repr(flow)) == ("f1", True, "<flow albums/album f1 existing>")
    (request,) = requests
    assert (request.template, request.run_key) == ("import", "monday")
    assert msgspec.json.decode(request.parameters_json) == {"day": "monday", "parts": 2}
    assert not (await world.app.run_template("import")).existing
    assert requests[1].run_key.startswith("anvilmq:")


async def test_a_flow_shows_its_tree_with_counts(world: World) -> None:
    album, _ = jobs_of(world.app)
    child = types_pb2.Job(
        job_id="j2",
        queue="images",
        name="resize",
        state=types_pb2.JOB_STATE_FAILED,
        node_key="cover",
        on_failure=types_pb2.CHILD_FAILURE_POLICY_FAIL_PARENT,
        finish_reason=types_pb2.FINISH_REASON_STALLED,
        attempt=3,
    )
    root = types_pb2.Job(job_id="f1", queue="albums", name="album", state=types_pb2.JOB_STATE_FAILED, child_count=2)
    given = pb.GetFlowResponse(
        root=pb.FlowTree(job=root, children=[pb.FlowTree(job=child)], truncated=True),
        counts=types_pb2.JobCounts(failed=2, completed=1),
    )
    requests = answer(world, "GetFlow", given)
    found = await world.app.flow(album, "f1").tree(depth=2)
    assert found.counts == {"failed": 2, "completed": 1}
    assert [node.key for node in found.root.walk()] == ["", "cover"]
    cover = found.root.children[0]
    assert (cover.state, cover.on_failure, cover.finish_reason, cover.attempt) == (
        "failed",
        "fail_parent",
        "stalled",
        3,
    )
    assert (found.root.on_failure, found.root.finish_reason, found.root.child_count) == ("ignore", "", 2)
    assert requests == [pb.GetFlowRequest(job_id="f1", from_root=True, depth=2)]


async def test_a_flow_is_cancelled_and_retried_as_a_whole(world: World) -> None:
    album, _ = jobs_of(world.app)
    cancels = answer(world, "CancelFlow", pb.CancelFlowResponse(cancelled_count=2, signalled_count=1))
    retries = answer(world, "RetryFlow", pb.RetryFlowResponse(retried_count=4), errors.Unavailable("gone"))
    flow = world.app.flow(album, "f1")
    assert await flow.cancel("no need") == 3
    assert cancels == [pb.CancelFlowRequest(flow_id="f1", reason="no need")]
    assert await flow.retry(reset_attempts=True) == 4
    with pytest.raises(errors.Unavailable):
        await flow.retry()
    assert retries == [pb.RetryFlowRequest(flow_id="f1", reset_attempts=True), pb.RetryFlowRequest(flow_id="f1")]


# ------------------------------------------------------------------------------------------------ inside a handler


def running(world: World) -> Job:
    """A job of the app that is being run."""
    album, _ = jobs_of(world.app)
    attempt: Attempt = stub_attempt(id="j1", failed_children=1)
    attempt.definition = album
    return Job(attempt)


async def test_a_handler_sees_each_child_with_state_typed_value_and_error(world: World) -> None:
    done = pb.ChildValue(
        key="a", job_id="j2", queue="images", name="resize", state="JOB_STATE_COMPLETED", value=b'{"number":4}'
    )
    failed = pb.ChildValue(
        key="b",
        job_id="j3",
        state="JOB_STATE_FAILED",
        finish_reason="FINISH_REASON_NON_RETRYABLE",
        error=types_pb2.JobError(type="ValueError", message="no"),
    )
    cancelled = pb.ChildValue(key="c", job_id="j4", state="JOB_STATE_CANCELLED", finish_reason="FINISH_REASON_EXPIRED")
    waits = pb.ChildValue(key="d", job_id="j5", state="JOB_STATE_WAITING")
    pages = [
        pb.GetChildrenValuesResponse(children=[done, failed], next_page_token="more"),
        pb.GetChildrenValuesResponse(children=[cancelled, waits]),
    ]
    requests = answer(world, "GetChildrenValues", *pages)
    job = running(world)
    found = await job.children(Page)
    assert [request.page_token for request in requests] == ["", "more"]
    assert list(found) == ["a", "b", "c", "d"]
    assert (found["a"].value, found["a"].result(), found["a"].error) == (Page(4), Page(4), None)
    assert (found["b"].state, found["b"].value) == ("failed", None)
    with pytest.raises(errors.JobFailed, match=r"child 'b' failed \(non_retryable\): ValueError: no"):
        found["b"].result()
    with pytest.raises(errors.JobCancelled, match="child 'c' was cancelled: expired"):
        found["c"].result()
    with pytest.raises(LookupError, match="child 'd' is waiting"):
        found["d"].result()
    assert job.failed_children == 1


async def test_a_value_of_another_type_names_the_child(world: World) -> None:
    child = pb.ChildValue(key="cover", state="JOB_STATE_COMPLETED", value=b'"text"')
    answer(world, "GetChildrenValues", pb.GetChildrenValuesResponse(children=[child]))
    with pytest.raises(errors.PayloadInvalid, match="value of child 'cover'"):
        await running(world).children(Page)
    assert (await running(world).children())["cover"].value == "text"


async def test_a_handler_adds_children_with_its_lease(world: World) -> None:
    _, resize = jobs_of(Anvil())
    requests = answer(
        world, "AddFlowMerge", pb.AddFlowMergeResponse(flow_id="f", children=[pb.AddedNode(key="a", job_id="j2")])
    )
    assert await running(world).add_children({"a": resize.spec(1)}) == {"a": "j2"}
    (request,) = requests
    assert request.lease == types_pb2.Lease(job_id="j1", lease_token="stub")
    assert [child.key for child in request.children] == ["a"]


async def test_a_stub_has_the_children_it_is_given() -> None:
    job = Job.stub(children={"a": Page(4), "b": ValueError("no")})
    found = await job.children(Page)
    assert found["a"].result() == Page(4)
    with pytest.raises(errors.JobFailed, match="ValueError: no"):
        found["b"].result()
    _, resize = jobs_of(Anvil())
    assert await job.add_children({"c": resize.spec(1)}) == {"c": "stub-c"}
    assert await Job.stub().children() == {}


def test_a_plain_handler_is_called_with_such_a_stub_too() -> None:
    assert Job.stub(children={"a": 4}).children_sync(int)["a"].value == 4
