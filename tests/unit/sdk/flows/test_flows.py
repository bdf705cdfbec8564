"""Adding, inspecting and merging flows."""

import asyncio
from typing import Any

import msgspec
import pytest

from anvilmq import Anvil, Job, errors
from anvilmq._app.flow_plans import to_root
from anvilmq._jobs.attempts import Attempt
from anvilmq.jobs import Spec
from anvilmq_proto.v1 import flow_service_pb2 as pb
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from tests.support.faulty_transport import DROP_REQUEST, DROP_RESPONSE
from tests.unit.sdk.harness import SdkHarness


class Page(msgspec.Struct):
    number: int


def jobs_of(app: Anvil) -> tuple[Any, Any]:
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
    album, resize = jobs_of(app)
    cover = resize.spec(1, on_failure="fail_parent", children={"source": resize.spec(2)})
    spec: Spec[str] = album.spec("a", children={"cover": cover, "back": resize.spec(3)}, **options)
    return spec


def test_request_includes_keys_policies_and_options(harness: SdkHarness) -> None:
    root = to_root(tree(harness.app, labels={"a": "b"}))
    assert (root.key, root.job.queue, dict(root.job.labels), root.job.data) == (
        "",
        "albums",
        {"a": "b"},
        b'"a"',
    )
    cover, back = root.children
    assert (cover.key, cover.on_failure, cover.job.policy.max_attempts) == ("cover", 2, 5)
    assert (back.key, back.on_failure, len(back.children)) == ("back", 2, 0)
    assert [(child.key, child.job.data) for child in cover.children] == [("source", b"2")]


def test_unknown_failure_policy_lists_valid_values(harness: SdkHarness) -> None:
    _, resize = jobs_of(harness.app)
    with pytest.raises(
        ValueError,
        match="must be one of ignore, fail_parent, continue_parent, block_parent, got 'explode'",
    ):
        to_root(resize.spec(1, on_failure="explode"))


async def test_bulk_and_schedule_reject_flows(harness: SdkHarness) -> None:
    with pytest.raises(TypeError, match="add_bulk does not accept flows"):
        await harness.app.add_bulk([tree(harness.app)])
    _, resize = jobs_of(harness.app)
    with pytest.raises(TypeError, match="schedule does not accept flows"):
        await harness.app.schedule("nightly", resize.spec(1, on_failure="ignore"), every="1h")


async def test_passing_a_definition_suggests_spec(harness: SdkHarness) -> None:
    album, resize = jobs_of(harness.app)
    wrong: Any = resize
    with pytest.raises(
        TypeError, match=r"^add_flow requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        await harness.app.add_flow(wrong)
    with pytest.raises(
        TypeError, match=r"^add_flow(_bulk)? requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        await harness.app.add_flow_bulk([wrong])
    with pytest.raises(
        TypeError, match=r"^each add_bulk item must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        await harness.app.add_bulk([wrong])
    with pytest.raises(
        TypeError, match=r"^schedule requires a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        await harness.app.schedule("nightly", wrong, every="1h")
    with pytest.raises(
        TypeError, match=r"^each child must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        album.spec("a", children={"cover": wrong})
    with pytest.raises(
        TypeError, match=r"^each child must be a Spec\. Use resize\.spec\(\.\.\.\)\.$"
    ):
        await harness.app.add_flow_merge(album, "album-7", {"cover": wrong})
    with pytest.raises(TypeError, match=r"^add_flow requires a Spec, got str\. Create one"):
        await harness.app.add_flow("resize")  # type: ignore[arg-type]


async def test_children_must_be_a_mapping(harness: SdkHarness) -> None:
    album, resize = jobs_of(harness.app)
    wrong: Any = [resize.spec(1)]
    with pytest.raises(TypeError, match=r"^children must be a mapping of keys to specs, got list$"):
        album.spec("a", children=wrong)
    with pytest.raises(TypeError, match=r"^children must be a mapping of keys to specs, got list$"):
        await harness.app.add_flow_merge(album, "album-7", wrong)


async def test_lost_response_is_retried_with_a_generated_key(harness: SdkHarness) -> None:
    harness.transport.inject("AddFlow", DROP_RESPONSE)
    adding = asyncio.create_task(harness.app.add_flow(tree(harness.app)))
    await harness.advance(1)
    flow = await adding
    assert (flow.existing, flow.root.id) == (False, flow.id)
    assert [job.flow_id for job in await harness.jobs()] == [flow.id] * 4
    first, second = harness.transport.requests("AddFlow")
    assert first == second
    assert first.root.job.idempotency_key.startswith("anvilmq:")
    assert first.root.job.policy.receipt_ttl_ms == 600_000


async def test_repeated_key_returns_the_existing_flow(harness: SdkHarness) -> None:
    first = await harness.app.add_flow(tree(harness.app, idempotency_key="album-7"))
    repeated = await harness.app.add_flow(tree(harness.app, idempotency_key="album-7"))
    assert (repeated.id, repeated.existing) == (first.id, True)
    assert harness.transport.requests("AddFlow")[0].root.job.idempotency_key == "album-7"
    with pytest.raises(errors.IdempotencyKeyReused):
        await harness.app.add_flow(tree(harness.app, idempotency_key="album-7", priority=1))


async def test_bulk_add_uses_one_idempotent_request(harness: SdkHarness) -> None:
    a, b, c = (tree(harness.app, idempotency_key=key) for key in "abc")
    added = await harness.app.add_flow_bulk([a, b])
    (request,) = harness.transport.requests("AddFlowBulk")
    assert [root.job.idempotency_key for root in request.roots] == ["a", "b"]
    repeated = await harness.app.add_flow_bulk([a, b])
    assert [(flow.id, flow.existing) for flow in repeated] == [(flow.id, True) for flow in added]
    with pytest.raises(errors.IdempotencyKeyReused):
        await harness.app.add_flow_bulk([a, c])


async def test_merge_finds_the_parent_by_key(harness: SdkHarness) -> None:
    album, resize = jobs_of(harness.app)
    flow = await harness.app.add_flow(tree(harness.app, idempotency_key="album-7"))
    for existing in (False, True):
        merged = await harness.app.add_flow_merge(album, "album-7", {"late": resize.spec(9)})
        assert merged.flow_id == merged.target.id == flow.id
        assert (merged.state, merged.existing) == ("waiting_children", existing)
    child = (await harness.jobs())[-1]
    assert (child.job_id, child.node_key, child.data) == (merged.children["late"].id, "late", b"9")
    await flow.cancel()
    with pytest.raises(errors.FlowTargetTerminal):
        await harness.app.add_flow_merge(album, "album-7", {"later": resize.spec(9)})


@pytest.mark.parametrize("key", ["", 7])
async def test_invalid_run_key_is_rejected(harness: SdkHarness, key: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="run_key: must"):
        await harness.app.run_template("import", run_key=key)
    with pytest.raises((TypeError, ValueError), match="run_key: must"):
        await harness.app.trigger("nightly", run_key=key)


async def test_run_template_returns_a_typed_flow(harness: SdkHarness) -> None:
    jobs_of(harness.app)
    root = {"job": {"queue": "images", "name": "resize", "data": b'"$(params.day)"'}}
    template = {"name": "import", "parameters": [{"name": "day"}], "root": root}
    await harness.admin.upsert_flow_template(templates.UpsertFlowTemplateRequest(template=template))
    first = await harness.app.run_template("import", {"day": "monday"}, run_key="k")
    repeated = await harness.app.run_template("import", {"day": "monday"}, run_key="k")
    assert repr(repeated) == f"<flow images/resize {first.id} existing>"
    assert await harness.payloads() == [b'"monday"']
    await harness.settle_next(result=b'{"number":4}')
    assert await first.result() == Page(4)
    assert not (await harness.app.run_template("import", {"day": "monday"})).existing
    assert harness.transport.requests("RunFlowTemplate")[-1].run_key.startswith("anvilmq:")


async def test_tree_includes_nodes_and_counts(harness: SdkHarness) -> None:
    album, _ = jobs_of(harness.app)
    flow = harness.app.flow(album, (await harness.app.add_flow(tree(harness.app))).id)
    root = (await flow.tree(max_children=1)).root
    assert (root.on_failure, root.finish_reason, root.child_count, len(root.children)) == (
        "ignore",
        "",
        2,
        1,
    )
    await harness.settle_next()
    await harness.settle_next("FAIL", non_retryable=True)
    snapshot = await flow.tree(depth=2)
    assert snapshot.counts == {"failed": 2, "completed": 1, "waiting": 1}
    assert [node.key for node in snapshot.root.walk()] == ["", "cover", "back"]
    cover = snapshot.root.children[0]
    assert (cover.state, cover.on_failure) == ("failed", "fail_parent")
    assert (cover.finish_reason, cover.attempt) == ("non_retryable", 1)


async def test_cancel_and_retry_apply_to_the_whole_flow(harness: SdkHarness) -> None:
    flow = await harness.app.add_flow(tree(harness.app))
    assert await flow.cancel("not needed") == 4
    assert await flow.retry(reset_attempts=True) == 4
    await harness.claim()
    assert await flow.cancel() == 4, "the running job is counted too"
    harness.transport.inject("RetryFlow", DROP_REQUEST)
    with pytest.raises(errors.Unavailable):
        await flow.retry()
    assert harness.transport.requests("CancelFlow")[0].reason == "not needed"
    assert [request.reset_attempts for request in harness.transport.requests("RetryFlow")] == [
        True,
        False,
    ]


async def running_album(harness):
    """Add and claim a job, and return the `Job` that its handler would receive."""
    album, _ = jobs_of(harness.app)
    await album.add("a")
    claimed = await harness.claim("albums")
    return Job(Attempt(claimed, album, None, None, claimed.job_id, claimed.lease_token, 0.0))


async def test_children_have_states_typed_values_and_errors(harness: SdkHarness) -> None:
    _, resize = jobs_of(harness.app)
    job = await running_album(harness)
    await job.add_children(
        {key: resize.spec(1, expires_after="1s" if key == "c" else None) for key in "abcd"}
    )
    await harness.settle_next(result=b'{"number":4}')
    await harness.settle_next(
        "FAIL", non_retryable=True, error={"type": "ValueError", "message": "no"}
    )
    await harness.advance(2)
    short_page = await harness.admin.get_children_values(
        pb.GetChildrenValuesRequest(job_id=job.id, page_size=2)
    )
    harness.transport.inject("GetChildrenValues", short_page)
    children = await job.children(Page)
    assert list(children) == ["a", "b", "c", "d"]
    assert (children["a"].value, children["a"].result(), children["a"].error) == (
        Page(4),
        Page(4),
        None,
    )
    assert (children["b"].state, children["b"].value) == ("failed", None)
    with pytest.raises(
        errors.JobFailed, match=r"child 'b' failed \(non_retryable\): ValueError: no"
    ):
        children["b"].result()
    with pytest.raises(errors.JobCancelled, match=r"child 'c' was cancelled: .*expire"):
        children["c"].result()
    with pytest.raises(LookupError, match="child 'd' is waiting"):
        children["d"].result()


async def test_child_decode_error_names_the_child(harness: SdkHarness) -> None:
    _, resize = jobs_of(harness.app)
    job = await running_album(harness)
    await job.add_children({"cover": resize.spec(1)})
    await harness.settle_next(result=b'"text"')
    with pytest.raises(errors.PayloadInvalid, match="value of child 'cover'"):
        await job.children(Page)
    assert (await job.children())["cover"].value == "text"


async def test_add_children_requires_a_valid_lease(harness: SdkHarness) -> None:
    _, resize = jobs_of(harness.app)
    job = await running_album(harness)
    assert await job.add_children({"a": resize.spec(1)}) == {"a": (await harness.ids())[1]}
    await harness.advance(31)
    with pytest.raises(errors.LeaseLost):
        await job.add_children({"b": resize.spec(1)})


async def test_stub_returns_the_given_children() -> None:
    job = Job.stub(children={"a": Page(4), "b": ValueError("no")}, failed_children=1)
    assert job.failed_children == 1
    children = await job.children(Page)
    assert children["a"].result() == Page(4)
    with pytest.raises(errors.JobFailed, match="ValueError: no"):
        children["b"].result()
    _, resize = jobs_of(Anvil())
    assert await job.add_children({"c": resize.spec(1)}) == {"c": "stub-c"}
    assert await Job.stub().children() == {}


def test_stub_supports_children_sync() -> None:
    assert Job.stub(children={"a": 4}).children_sync(int)["a"].value == 4
