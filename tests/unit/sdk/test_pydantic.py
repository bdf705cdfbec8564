"""Pydantic models reach the handler unchanged."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from uuid import UUID, uuid4

import pytest
from pydantic import (
    AliasPath,
    BaseModel,
    Field,
    Json,
    SecretBytes,
    SecretStr,
    computed_field,
    field_serializer,
)
from pydantic.alias_generators import to_camel

from anvilmq import Anvil, Graph, Job, PayloadInvalid, _codec, testing
from anvilmq.errors import IdempotencyKeyReused
from anvilmq.graphs import Template


class Cleanup(BaseModel, alias_generator=to_camel):
    dry_run: bool = False


class CamelCleanup(Cleanup, serialize_by_alias=True):
    pass


class Transfer(BaseModel):
    source: str = Field(alias="from")


class OneWayAliases(BaseModel, serialize_by_alias=True):
    first: int = Field(0, validation_alias=AliasPath("numbers", 0))
    second: int = Field(0, serialization_alias="2nd")


class ShadowedName(BaseModel):
    id: int = Field(alias="_id")
    external_id: int = Field(alias="id")


class Audit(BaseModel, strict=True):
    actor: UUID
    times: tuple[datetime, ...]


class Square(BaseModel):
    side: int

    @computed_field
    def area(self) -> int:
        return self.side**2


class ClosedSquare(Square, extra="forbid"):
    pass


class Webhook(BaseModel):
    body: Json[list[int]]


class Credentials(BaseModel):
    keys: list[SecretStr | SecretBytes]


class RevealedKey(BaseModel):
    key: SecretStr

    @field_serializer("key", when_used="json")
    def reveal(self, key):
        return key.get_secret_value()


class Migrated(BaseModel):
    size: int = 0

    @classmethod
    def model_validate(cls, obj):
        return cls(size=obj["length"])


@dataclass
class Envelope:
    cleanup: Cleanup


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Cleanup, Cleanup(dryRun=True)),
        (Transfer, Transfer(**{"from": "**********"})),
        (OneWayAliases, OneWayAliases(numbers=[1], second=2)),
        (ShadowedName, ShadowedName(_id=1, id=2)),
        (Audit, Audit(actor=UUID(int=1), times=(datetime(2030, 1, 1, tzinfo=UTC),))),
        (ClosedSquare, ClosedSquare(side=3)),
        (Webhook, Webhook(body="[1]")),
        (RevealedKey, RevealedKey(key="k")),
        (Envelope, Envelope(Cleanup(dryRun=True))),
        (Cleanup | None, Cleanup(dryRun=True)),
        (Square | Cleanup, Cleanup(dryRun=True)),
        (dict[str, Square | int], {"a": Square(side=1), "b": 2}),
    ],
)
async def test_payload_and_result_round_trip(annotation, value):
    app, received = Anvil(), []

    @app.job(queue="models", max_attempts=1)
    async def echo(job, args: annotation) -> annotation:
        received.append(args)
        return args

    async with testing.env(app):
        assert await (await echo.add(value)).result() == value
    assert received == [value]


@pytest.mark.parametrize(
    ("stored", "value"),
    [
        (b'{"dry_run":true}', Cleanup(dryRun=True)),
        (b'{"source":"a"}', Transfer(**{"from": "a"})),
        (b'{"side":2,"area":4}', Square(side=2)),
    ],
)
def test_released_encoding_is_still_read_and_written(stored, value):
    assert _codec.decode(stored, "", type(value)) == value
    assert _codec.encode(value)[0] == stored


def test_other_producers_can_use_aliases():
    assert _codec.decode(b'{"dryRun":true}', "", Cleanup).dry_run


def test_overridden_model_validate_is_called():
    assert _codec.decode(b'{"length":3}', "", Migrated).size == 3


@pytest.mark.parametrize("secret", [SecretStr("k"), SecretBytes(b"k")])
def test_secret_that_would_be_masked_is_rejected(secret):
    with pytest.raises(PayloadInvalid, match=r"Credentials\.keys\.0 is a secret.*field_serializer"):
        _codec.encode([Credentials(keys=[secret])])


def test_payload_that_matches_no_union_member_is_invalid():
    with pytest.raises(PayloadInvalid, match="side"):
        _codec.decode(b"{}", "", Square | Transfer)


class Changes(BaseModel, extra="forbid"):
    title: str | None = None
    owner: str | None = None
    folder: str | None = None


class Size(Enum):
    SMALL = "s"


class Upload(BaseModel, use_enum_values=True):
    id: UUID = Field(default_factory=uuid4)
    tags: list[str] = []
    size: Size = Size.SMALL
    name: str = None


def round_trip(value):
    job = Anvil(strict_payloads=True).ref("q", "n", type(value)).spec(value).wire
    return _codec.decode(job.data, job.content_type, type(value))


def test_partial_update_keeps_its_unset_fields():
    received = round_trip(Changes(title="Final", folder=None))
    assert received.model_dump(exclude_unset=True) == {"title": "Final", "folder": None}


def test_unset_fields_keep_the_values_that_the_sender_had():
    sent = Upload()
    sent.tags.append("scanned")
    received = round_trip(sent)
    assert vars(received) == {"id": sent.id, "tags": ["scanned"], "size": Size.SMALL, "name": None}
    assert received.model_fields_set == set()


def test_other_readers_see_every_field():
    data, content_type = _codec.encode(Changes(title="Final"))
    assert content_type == "application/json"
    assert json.loads(data) == {"title": "Final", "owner": None, "folder": None}


@pytest.mark.parametrize("indent", [None, "\t"])
def test_fields_in_the_json_of_other_producers_are_set(indent):
    data = json.dumps({"title": 'a"\t:', "owner": None}, indent=indent).encode()
    assert _codec.decode(data, "", Changes).model_fields_set == {"title", "owner"}


@pytest.mark.parametrize(
    ("value", "stored"),
    [
        (Cleanup(dryRun=True), b'{"dry_run":true}'),
        (CamelCleanup(dryRun=True), b'{"dryRun":true}'),
    ],
)
def test_aliases_are_sent_only_if_the_model_serializes_by_alias(value, stored):
    assert _codec.encode(value)[0] == stored


async def test_references_see_every_field_and_keep_the_unset_ones(app):
    @app.job(queue="q")
    async def propose() -> dict[str, Changes]:
        return {"changes": Changes(title="Final")}

    @app.job(queue="q")
    async def apply(args: tuple[Changes, str | None]) -> list:
        changes, owner = args
        return [sorted(changes.model_fields_set), owner]

    graph = Graph("update")
    changes = graph.step("propose", propose).result["changes"]
    graph.step("apply", apply, (changes, changes["owner"]))
    async with testing.env(app):
        run = await app.add_flow(graph)
        assert await run.result() == {"apply": [["title"], None]}


def test_call_digest_is_that_of_the_previous_release():
    job = Anvil().ref("q", "n", Changes).spec(Changes(title="Final"), idempotency_key="k").wire
    assert (
        job.call_digest.hex() == "10d3120da0268a2dc9b72989c1e62893e3b0c44298fc1c149afbf4c8996fb924"
    )


async def test_keys_and_signals_of_the_previous_release_still_match(app):
    @app.job(queue="q")
    async def update(job: Job, changes: Changes) -> None:
        await job.wait_for_signal("other")

    released = {"title": "Final", "owner": None, "folder": None}
    async with testing.env(app):
        first = await app.ref("q", update.name).add(released, idempotency_key="k")
        second = await update.add(Changes(title="Final"), idempotency_key="k")
        assert second.id == first.id
        await first.signal("edit", released)
        assert (await first.signal("edit", Changes(title="Final"))).existing


@pytest.mark.parametrize("place", ["items", "parameters", "result", "payload"])
async def test_keyed_graph_of_the_previous_release_still_matches(app, place):
    def build(changes):
        graph = Graph("update", idempotency_key="k")
        job = app.ref("q", "update", tuple[Changes, int])
        first = graph.step("first", app.ref("q", "count"), 1)
        match place:
            case "items":
                graph.step("update", app.ref("q", "update"), for_each=[changes])
            case "parameters":
                graph.step("update", Template("inner", {"changes": changes}))
            case "result":
                graph.set_result(changes)
            case "payload":
                graph.step("update", job, (changes, first.result))
        return graph

    async with testing.env(app):
        await app.store_template(
            "inner", app.ref("q", "update").spec(None), parameters={"changes": dict}
        )
        await app.add_flow(build({"title": "Final", "owner": None, "folder": None}))
        assert (await app.add_flow(build(Changes(title="Final")))).existing
        with pytest.raises(IdempotencyKeyReused):
            await app.add_flow(build(Changes(title="Draft")))


def test_unset_field_of_another_version_of_the_model_is_ignored():
    class Renamed(BaseModel, extra="allow"):
        title: str | None = None

    data, content_type = _codec.encode(Changes())
    received = _codec.decode(data, content_type, Renamed)
    assert received.model_dump() == {"title": None, "owner": None, "folder": None}
    assert "title" not in received.model_fields_set
