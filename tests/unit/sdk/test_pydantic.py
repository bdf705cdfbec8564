"""Pydantic models reach the handler unchanged."""

from dataclasses import dataclass
from datetime import UTC, datetime
from uuid import UUID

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

from anvilmq import Anvil, PayloadInvalid, _codec, testing


class Cleanup(BaseModel, alias_generator=to_camel):
    dry_run: bool = False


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
