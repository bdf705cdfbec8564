"""Flows executed by a worker in the test environment."""

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from anvilmq import Anvil, AwaitChildren, Fail, Job, errors, testing
from anvilmq.admin import Admin
from anvilmq_proto.v1 import flow_template_service_pb2 as templates
from anvilmq_proto.v1 import types_pb2 as types


class Page(msgspec.Struct):
    text: str


class Shop:
    """A sample app that records its handler calls."""

    def __init__(self) -> None:
        self.app = Anvil()
        self.ran: list[str] = []
        app = self.app

        @app.job(queue="pages", max_attempts=2)
        async def page(job: Job, args: Page) -> int:
            self.ran.append(args.text)
            if args.text == "blot":
                raise Fail("cannot be read")
            return len(args.text)

        @app.job(queue="chapters", lease="30s")
        async def chapter(job: Job, title: str) -> int:
            self.ran.append(title)
            return sum(child.value or 0 for child in (await job.children(int)).values())

        @app.job(queue="chapters")
        def sync_chapter(job: Job, title: str) -> list[str]:
            return [child.state for child in job.children_sync().values()]

        self.page, self.chapter, self.sync_chapter = page, chapter, sync_chapter

    def chapter_spec(self, *texts: str, **options: Any) -> Any:
        children = {f"p{n}": self.page.spec(Page(text), **options) for n, text in enumerate(texts)}
        return self.chapter.spec("chapter", children=children)


@pytest.fixture
def shop() -> Shop:
    return Shop()


@pytest.fixture
async def env(shop):
    async with testing.env(shop.app) as env:
        yield env


async def test_parent_runs_after_its_children_and_reads_their_results(shop: Shop, env) -> None:
    tree = shop.chapter.spec(
        "book",
        children={"one": shop.chapter_spec("a", "bb"), "two": shop.page.spec(Page("ccc"))},
    )
    flow = await shop.app.add_flow(tree)
    assert await flow.result() == 6
    assert shop.ran[-2:] == ["chapter", "book"]
    snapshot = await flow.tree()
    assert [(node.key, node.state) for node in snapshot.root.walk()] == [
        *(
            ("", "completed"),
            ("one", "completed"),
            ("p0", "completed"),
            ("p1", "completed"),
            ("two", "completed"),
        )
    ]
    assert snapshot.counts == {"completed": 5}
    assert {job.flow_id for job in await env.jobs()} == {flow.id}


async def test_parent_waits_for_delayed_children(shop: Shop, env) -> None:
    flow = await shop.app.add_flow(shop.chapter_spec("a", "bb", delay="5m"))
    await env.advance("4m")
    assert await flow.state() == "waiting_children"
    why = await flow.why()
    assert why is not None
    assert (why.reason, why.pending_children) == ("children", 2)
    await env.advance("1m")
    assert await flow.result() == 3


async def test_parent_waits_for_a_child_whose_worker_crashed(shop: Shop, env) -> None:
    env.crash_worker(on=shop.page)
    flow = await shop.app.add_flow(shop.chapter_spec("a"))
    await env.run_until_idle()
    assert await flow.state() == "waiting_children"
    await env.advance("31s")
    assert await flow.result() == 1


@pytest.mark.parametrize(
    ("policy", "final_state", "pages"),
    [
        ("ignore", "completed", 2),
        ("fail_parent", "failed", 2),
        ("continue_parent", "completed", 2),
        (None, "failed", 2),
    ],
)
async def test_failure_policy_determines_the_parent_state(
    env, shop: Shop, policy: Any, final_state: str, pages: int
) -> None:
    flow = await shop.app.add_flow(shop.chapter_spec("blot", "a", on_failure=policy))
    await env.run_until_idle()
    assert await flow.state() == final_state
    if final_state == "failed":
        with pytest.raises(errors.JobFailed, match="child_failed") as caught:
            await flow.result()
        assert caught.value.finish_reason == "child_failed"
    else:
        assert await flow.result() in {0, 1}
    assert len(await env.jobs(shop.page)) == pages


async def test_retrying_a_child_unblocks_its_parent(shop: Shop, env) -> None:
    flow = await shop.app.add_flow(shop.chapter_spec("blot", "a", on_failure="block_parent"))
    await env.run_until_idle()
    assert await flow.state() == "waiting_children"
    why = await flow.why()
    assert why is not None
    assert (why.reason, why.holder_state) == ("children", "failed")
    handler, shop.page.fn = shop.page.fn, _returning(7)
    assert await flow.retry() == 1
    assert await flow.result() == 8
    shop.page.fn = handler


def _returning(value: int) -> Callable[..., Any]:
    async def handler(job: Job, args: object) -> int:
        return value

    return handler


async def test_sync_handler_reads_its_children(shop: Shop) -> None:
    async with testing.env(shop.app):
        tree = shop.sync_chapter.spec(
            "t",
            children={
                "a": shop.page.spec(Page("a")),
                "b": shop.page.spec(Page("blot"), on_failure="ignore"),
            },
        )
        flow = await shop.app.add_flow(tree)
        assert await flow.result() == ["completed", "failed"]


async def test_a_handler_adds_children_awaits_them_and_runs_again(shop: Shop) -> None:
    starts: list[int] = []

    @shop.app.job(queue="books")
    async def book(job: Job, texts: list[str]) -> int:
        starts.append(job.attempt)
        ids = await job.add_children({text: shop.page.spec(Page(text)) for text in texts})
        assert list(ids) == texts
        if job.starts == 1:
            raise AwaitChildren
        return sum(child.result() for child in (await job.children(int)).values())

    async with testing.env(shop.app):
        handle = await book.add(["a", "bb"])
        assert await handle.result() == 3
        assert starts == [1, 1]


async def test_returning_with_pending_children_fails_permanently(
    shop: Shop, caplog: pytest.LogCaptureFixture
) -> None:
    @shop.app.job(queue="books")
    async def hasty(job: Job, args: None) -> None:
        await job.add_children({"late": shop.page.spec(Page("a"), delay="5m")})

    async with testing.env(shop.app) as env:
        handle = await hasty.add(None)
        await env.run_until_idle()
        with pytest.raises(errors.JobFailed) as caught:
            await handle.result()
        assert caught.value.finish_reason == "non_retryable"
        assert caught.value.error_type == "anvilmq.errors.ChildrenPending"
        assert "raise AwaitChildren()" in caught.value.error_message
        [line] = [
            record.getMessage() for record in caplog.records if "attempt_failed" in record.msg
        ]
        assert (
            "(books/hasty), attempt 1 of 3, will not be retried: anvilmq.errors.ChildrenPending"
            in line
        )


async def test_merge_is_idempotent(shop: Shop, env) -> None:
    later = shop.page.spec(Page("a"), delay="1m")
    flow = await shop.app.add_flow(
        shop.chapter.spec("t", children={"first": later}, idempotency_key="k")
    )
    more = {"second": shop.page.spec(Page("bb"))}
    merged = await shop.app.add_flow_merge(shop.chapter, "k", more)
    assert (merged.flow_id, merged.target.id, merged.existing) == (flow.id, flow.id, False)
    assert (await shop.app.add_flow_merge(shop.chapter, "k", more)).existing
    await env.advance("1m")
    assert await flow.result() == 3
    assert await merged.children["second"].result() == 2
    with pytest.raises(errors.FlowTargetTerminal):
        await shop.app.add_flow_merge(shop.chapter, "k", {"third": shop.page.spec(Page("c"))})
    with pytest.raises(errors.FlowTargetNotFound):
        await shop.app.add_flow_merge(shop.chapter, "other", more)


async def test_lost_add_response_creates_no_duplicate_flow(shop: Shop, env) -> None:
    env.lose_answer("AddFlow")
    adding = asyncio.create_task(shop.app.add_flow(shop.chapter_spec("a")))
    await env.advance("1s")
    flow = await adding
    assert (flow.existing, await flow.result()) == (False, 1)
    env.lose_answer("AddFlowBulk")
    bulk = asyncio.create_task(
        shop.app.add_flow_bulk([shop.chapter_spec("bb"), shop.chapter_spec("ccc")])
    )
    await env.advance("1s")
    assert [await each.result() for each in await bulk] == [2, 3]
    assert len(await env.jobs(shop.chapter)) == 3


async def test_idempotency_key_deduplicates_flows(shop: Shop) -> None:
    def keyed(text: str) -> Any:
        return shop.chapter.spec(
            "t", children={"a": shop.page.spec(Page(text))}, idempotency_key="k"
        )

    async with testing.env(shop.app):
        first = await shop.app.add_flow(keyed("a"))
        again = await shop.app.add_flow(keyed("a"))
        assert (again.id, again.existing) == (first.id, True)
        with pytest.raises(errors.IdempotencyKeyReused):
            await shop.app.add_flow(keyed("b"))


async def test_cancel_applies_to_the_whole_flow(shop: Shop) -> None:
    async with testing.env(shop.app):
        flow = await shop.app.add_flow(shop.chapter_spec("a", "bb", delay="5m"))
        assert await flow.cancel("no need") == 3
        with pytest.raises(errors.JobCancelled, match="no need"):
            await flow.result()


async def test_too_deep_flow_adds_no_jobs(shop: Shop) -> None:
    tree = shop.page.spec(Page("a"))
    for _ in range(10):
        tree = shop.chapter.spec("t", children={"below": tree})
    async with testing.env(shop.app) as env:
        with pytest.raises(errors.FlowTooDeep) as caught:
            await shop.app.add_flow(tree)
        assert caught.value.metadata["limit"] == "10"
        assert await env.jobs() == []


def _template() -> templates.UpsertFlowTemplateRequest:
    page = types.JobSpec(queue="pages", name="page", data=b'{"text":"$(params.text)"}')
    root = types.JobSpec(queue="chapters", name="chapter", data=b'"$(run.date)"')
    node = types.FlowNode(job=root, children=[types.FlowNode(key="only", job=page)])
    parameter = templates.FlowParameter(name="text")
    return templates.UpsertFlowTemplateRequest(
        template=templates.FlowTemplate(name="chapter", parameters=[parameter], root=node)
    )


async def test_template_substitutes_parameters_and_honours_the_run_key(shop: Shop, env) -> None:
    await Admin(shop.app.client.transport()).upsert_flow_template(_template())
    flow = await shop.app.run_template("chapter", {"text": "four"}, run_key="monday")
    assert await flow.result() == 4
    assert shop.ran == ["four", "2027-01-15"]
    again = await shop.app.run_template("chapter", {"text": "four"}, run_key="monday")
    assert (again.id, again.existing) == (flow.id, True)
    with pytest.raises(errors.IdempotencyKeyReused):
        await shop.app.run_template("chapter", {"text": "five"}, run_key="monday")
    with pytest.raises(errors.ParameterInvalid) as caught:
        await shop.app.run_template("chapter", {"txt": "four"})
    assert caught.value.metadata["parameter"] == "txt"
    with pytest.raises(errors.TemplateNotFound):
        await shop.app.run_template("none")
    assert len(await env.jobs(shop.page)) == 1


async def test_lost_template_response_creates_no_duplicate_flow(shop: Shop, env) -> None:
    await Admin(shop.app.client.transport()).upsert_flow_template(_template())
    env.lose_answer("RunFlowTemplate")
    running = asyncio.create_task(shop.app.run_template("chapter", {"text": "a"}))
    await env.advance("1s")
    flow = await running
    assert (flow.existing, await flow.result()) == (False, 1)
    assert len(await env.jobs(shop.chapter)) == 1
