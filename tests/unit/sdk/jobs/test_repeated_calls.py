"""A repeated call with an idempotency key returns the first job, although its request can
differ.
"""

import dataclasses
import os
from contextlib import contextmanager

import msgspec
import pytest
from pydantic import BaseModel, ConfigDict, Field, RootModel

from anvilmq import Anvil, Graph, Middleware, errors, exponential, testing
from anvilmq._jobs import call_digests, flow_calls
from anvilmq_proto.v1 import job_service_pb2, receipt_service_pb2, types_pb2
from tests.support.rules import rule

pytestmark = rule("2.1")


class Article(BaseModel):
    model_config = ConfigDict(serialize_by_alias=True)
    tag_ids: set[int] = Field(serialization_alias="tags")


class Renamed(msgspec.Struct, rename="camel"):
    tag_ids: set[int]
    counts: dict[int, int]


@dataclasses.dataclass
class Nested:
    articles: list[Article]


class RequestIds(Middleware):
    @contextmanager
    def enqueue(self, call):
        call.headers["request-id"] = os.urandom(8).hex()
        yield


# These numbers collide in a small set, which therefore keeps them in the order in which they were
# added.
ORDERS = ([0, 8], [8, 0])
PAYLOADS = {
    "set": set,
    "keys": lambda items: {str(item): item for item in items},
    "integer keys": lambda items: {item: set(items) for item in items},
    "mixed set": lambda items: {*items, None},
    "model": lambda items: Article(tag_ids=items),
    "root model": lambda items: RootModel[set[int]](items),
    "struct": lambda items: Renamed(set(items), {1: 2}),
    "dataclass": lambda items: Nested([Article(tag_ids=items)]),
}


@pytest.fixture
async def app():
    app = Anvil()
    async with testing.env(app):
        yield app


async def add_job(app, ref, args, **options):
    return await ref.add(args, idempotency_key="k", **options)


async def add_in_bulk(app, ref, args, **options):
    return (await app.add_bulk([ref.spec(args, idempotency_key="k", **options)], atomic=True))[0]


async def add_tree(app, ref, args, match_key_only=False, **options):
    children = {"child": ref.spec(args, **options)}
    return await app.add_flow(
        ref.spec(None, children=children, idempotency_key="k", match_key_only=match_key_only)
    )


async def add_graph(app, ref, args, match_key_only=False, **options):
    graph = Graph(idempotency_key="k", match_key_only=match_key_only)
    graph.step("only", ref, args, **options)
    return (await app.add_flow_bulk([graph]))[0]


each_call = pytest.mark.parametrize("add", [add_job, add_in_bulk, add_tree, add_graph])


@pytest.mark.parametrize("kind", PAYLOADS)
async def test_order_of_sets_and_keys_does_not_matter(app, kind):
    ref = app.ref("q", "n")
    first, second = (ref.spec(PAYLOADS[kind](items), idempotency_key="k") for items in ORDERS)
    assert first.job.data != second.job.data
    handles = await app.add_bulk([first, second], atomic=True)
    assert handles[0].id == handles[1].id
    with pytest.raises(errors.IdempotencyKeyReused, match="which had another payload"):
        await add_job(app, ref, PAYLOADS[kind]([0, 16]))


@each_call
async def test_deployment_can_change_defaults_and_middleware(app, add):
    first = await add(
        app, app.ref("q", "n", set[int], max_attempts=5, priority=1), {0, 8}, group_id="g"
    )
    app.add_middleware(RequestIds())
    changed = app.ref(
        "q", "n", set[int], max_attempts=8, backoff=exponential("2s"), labels={"team": "a"}
    )
    again = await add(app, changed, set(ORDERS[1]), group_id="g")
    assert (again.id, again.existing) == (first.id, True)


@each_call
@pytest.mark.parametrize(
    ("args", "options", "difference"),
    [
        ([8, 0], {}, "another payload"),
        ([0, 8], {"max_attempts": 2}, "other options"),
        ([0, 8], {"priority": None}, "other options"),
        ([0, 8], {"headers": {"tenant": "b"}}, "other options"),
    ],
)
async def test_different_call_is_rejected_unless_only_the_key_is_compared(
    app, add, args, options, difference
):
    ref = app.ref("q", "n", priority=1)
    first = await add(app, ref, [0, 8])
    with pytest.raises(
        errors.IdempotencyKeyReused, match=f"which had {difference}.*match_key_only"
    ):
        await add(app, ref, args, **options)
    again = await add(app, ref, args, match_key_only=True, **options)
    assert (again.id, again.existing) == (first.id, True)


@each_call
async def test_repeated_call_returns_the_id_of_a_deleted_job(app, add):
    ref = app.ref("q", "n")
    first = await add(app, ref, 1)
    await first.cancel()
    await app.client.call(
        job_service_pb2.DeleteJobResponse, job_service_pb2.DeleteJobRequest(job_id=first.id)
    )
    assert (await add(app, ref, 1)).id == first.id


@pytest.mark.parametrize("older_first", [True, False])
async def test_client_without_call_digests_shares_the_receipt(app, older_first):
    spec = types_pb2.JobSpec(
        queue="q", name="n", data=b"1", idempotency_key="k", policy={"max_attempts": 5}
    )

    async def older():
        return (
            await app.client.call(
                job_service_pb2.AddJobResponse, job_service_pb2.AddJobRequest(job=spec)
            )
        ).job_id

    async def newer():
        return (await add_job(app, app.ref("q", "n", max_attempts=5), 1)).id

    assert len({await add() for add in ((older, newer) if older_first else (newer, older))}) == 1
    request = receipt_service_pb2.GetReceiptRequest(queue="q", name="n", idempotency_key="k")
    assert (
        len((await app.client.call(receipt_service_pb2.GetReceiptResponse, request)).receipt.digest)
        == 64
    )


async def test_only_the_root_of_a_new_flow_can_compare_only_its_key(app):
    ref = app.ref("q", "n")
    tree = ref.spec(0, children={"child": ref.spec(1, idempotency_key="c", match_key_only=True)})
    for call in (lambda: app.add_flow(tree), lambda: app.store_template("t", tree)):
        with pytest.raises(
            errors.InvalidArgument,
            match="match_key_only: is allowed only on a single job or the root",
        ):
            await call()


async def test_key_of_a_child_does_not_make_another_flow_a_repeat(app):
    ref = app.ref("q", "n")
    children = {"child": ref.spec(1, idempotency_key="c")}
    await app.add_flow(ref.spec("first", children=children))
    with pytest.raises(errors.IdempotencyKeyReused):
        await app.add_flow(ref.spec("second", children=children))


def test_digest_does_not_reveal_an_encrypted_payload():
    class Randomized:
        def encode(self, data, content_type):
            return os.urandom(16), "application/x-encrypted"

    assert call_digests.of_payload(1234, Randomized()) != call_digests.of_payload(
        1234, Randomized()
    )


def test_encoding_of_stored_digests_does_not_change():
    spec = (
        Anvil()
        .ref("q", "n")
        .spec({"b": {2, 1}, "a": None}, idempotency_key="k", group_id="g", max_attempts=2)
    )
    assert (
        spec.wire.call_digest.hex()
        == "8aa658318960d6ce455fb4b4d0bcad7a364de41d7a2b3be87452888bf8ed3f37"
    )


@pytest.mark.parametrize(
    ("before", "after"),
    [(None, None), (None, "ignore"), ("ignore", "ignore"), ("fail_parent",) * 2],
)
async def test_tree_matches_the_request_of_a_release_that_ignored_failures_by_default(
    monkeypatch, before, after
):
    app = Anvil()
    ref = app.ref("q", "n")

    def tree(policy):
        return ref.spec(1, idempotency_key="k", children={"a": ref.spec(2, on_failure=policy)})

    async with testing.env(app, work=False):
        with monkeypatch.context() as patch:
            patch.setattr(flow_calls, "put_failure_policies", lambda _: None)
            first = await app.add_flow(tree(before))
        assert (await app.add_flow(tree(after))).id == first.id
