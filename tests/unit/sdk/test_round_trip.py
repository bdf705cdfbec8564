"""A payload or result arrives equal, or is rejected when it is sent."""

import enum
import functools
import json
import math
from collections import OrderedDict
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Literal,
    NamedTuple,
    NotRequired,
    TypedDict,
    TypeVar,
)
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from pydantic import BaseModel, Field, PlainSerializer, RootModel

import anvilmq
from anvilmq import Anvil, JobFailed, PayloadInvalid, _codec, approvals, testing
from anvilmq.graphs import Template

if TYPE_CHECKING:
    from numbers import Real

    from anvilmq import Job

T = TypeVar("T")
seeded = settings(
    derandomize=True, deadline=None, max_examples=150, suppress_health_check=list(HealthCheck)
)


class Card(BaseModel):
    number: int


class Voucher(BaseModel):
    number: int


class Cash(BaseModel):
    kind: Literal["cash"] = "cash"
    amount: float


class Cheque(BaseModel):
    kind: Literal["cheque"] = "cheque"
    amount: float


@dataclass
class Order:
    payment: Card | Cash
    parent: Order | None = None
    total: int = field(default=0, init=False)


class Basket(msgspec.Struct, rename="camel", tag=True):
    all_payments: tuple[Card | Cash, ...]
    note: str = ""


class Invoice(TypedDict):
    payment: Card | Cash
    note: NotRequired[str]


class Pair(NamedTuple):
    payment: Annotated[Cash | Cheque, Field(discriminator="kind")]


@dataclass
class Box[T]:
    items: list[T]


class Text(str):
    __slots__ = ()


class Number(float):
    pass


class Level(enum.IntEnum):
    HIGH = 3


def round_trip(value, annotation=Any, *, strict=False):
    job = Anvil(strict_payloads=strict).ref("q", "n", annotation).spec(value).wire
    return _codec.decode(job.data, job.content_type, annotation)


finite = st.floats(allow_nan=False, allow_infinity=False)
scalars = (
    st.none()
    | st.booleans()
    | st.integers()
    | finite
    | st.text()
    | st.text().map(Text)
    | finite.map(Number)
    | st.just(Level.HIGH)
)
json_values = st.recursive(
    scalars, lambda inner: st.lists(inner) | st.dictionaries(st.text(), inner), max_leaves=8
)
any_scalars = scalars | st.sampled_from([math.nan, math.inf, "\ud800", 10**400, 2**53 + 1])
dumpable = st.recursive(
    any_scalars,
    lambda inner: st.lists(inner) | st.tuples(inner) | st.dictionaries(any_scalars, inner),
    max_leaves=6,
)
payments = st.builds(Card, number=st.integers()) | st.builds(Cash, amount=finite)
TYPED = {
    Order: st.builds(Order, payments, st.none() | st.builds(Order, payments)),
    Basket | Order | Card: st.builds(Basket, st.tuples(payments)) | st.builds(Order, payments),
    dict[int, Invoice]: st.dictionaries(
        st.integers(-9, 9), st.fixed_dictionaries({"payment": payments})
    ),
    Pair: st.builds(Pair, st.builds(Cheque, amount=finite)),
    Box[Card | Cash]: st.builds(Box, st.lists(payments)),
    RootModel[set[int]]: st.sets(st.integers()).map(RootModel[set[int]]),
    tuple[UUID, datetime, Decimal]: st.tuples(
        st.uuids(), st.datetimes(timezones=st.just(UTC)), st.decimals(-9, 9)
    ),
    bytes | None: st.binary() | st.none(),
    OrderedDict: st.dictionaries(st.text(), st.integers()).map(OrderedDict),
}


@seeded
@given(json_values, st.booleans())
def test_json_values_arrive_equal(value, strict):
    assert round_trip(value, strict=strict) == value


@pytest.mark.parametrize("annotation", TYPED, ids=str)
@settings(seeded, max_examples=20)
@given(data=st.data())
def test_typed_values_arrive_equal(annotation, data):
    value = data.draw(TYPED[annotation])
    assert round_trip(value, annotation, strict=True) == value


@seeded
@given(dumpable, st.sampled_from([Any, Any, dict, float, bytes, tuple, dict[int, Any]]))
def test_strict_mode_delivers_an_equal_value_or_rejects_it(value, annotation):
    try:
        job = Anvil(strict_payloads=True).ref("q", "n", annotation).spec(value).wire
    except PayloadInvalid:
        return
    assert _codec.decode(job.data, job.content_type, annotation) == value


@pytest.mark.parametrize(
    ("value", "annotation", "message"),
    [
        ({"limit": math.inf}, dict, r"\$\.limit: JSON cannot represent inf"),
        ({1: (Number("nan"),)}, Any, r"\$\.1\[0\]: JSON cannot represent nan"),
        ([math.nan], list[float | None], r"\$\[0\]: JSON cannot"),
        (Order(Cash(amount=math.nan)), Order, r"\$\.payment\.amount: JSON cannot"),
        (Basket((Cash(amount=-math.inf),)), Any, r"\$\.all_payments\[0\]\.amount: JSON cannot"),
        ({"a": {1: "x", "1": "y"}}, Any, r"\$\.a: two keys"),
        (
            Box([Card(number=1), Voucher(number=1)]),
            Box[Card | Voucher],
            r"\$\.items\[.\]: .* Add a Literal field",
        ),
        (Card.model_construct(), Card, "number"),
    ],
)
def test_data_loss_is_rejected_with_its_path(value, annotation, message):
    with pytest.raises(PayloadInvalid, match=message):
        Anvil().ref("q", "n", annotation).spec(value)


@pytest.mark.parametrize("value", [("private",), {1: "private"}])
def test_json_conversion_is_logged_once_without_the_value(value, caplog):
    job = Anvil().ref("q", "converted")
    for _ in range(2):
        assert json.loads(job.spec(value).wire.data) == json.loads(json.dumps(value))
    [message] = caplog.messages
    assert "payload of q/converted" in message
    assert "private" not in message


@pytest.mark.parametrize(
    "item", [math.nan, {1: "x", "1": "y"}, {UUID(int=1): "x", str(UUID(int=1)): "y"}]
)
def test_loss_is_still_rejected_after_an_accepted_conversion(item):
    job = Anvil().ref("q", "n")
    job.spec(Box([1]))
    with pytest.raises(PayloadInvalid):
        job.spec(Box([item]))


def test_dicts_and_instances_are_interchangeable_by_default(caplog):
    assert round_trip({"number": 1}, Card) == Card(number=1)
    assert round_trip(Card(number=1)) == {"number": 1}
    assert not caplog.messages


@pytest.mark.parametrize("annotation", [Order, Invoice])
@pytest.mark.parametrize("data", [b"{}", b'{"payment":{}}'])
def test_invalid_nested_union_names_the_field(annotation, data):
    with pytest.raises(PayloadInvalid, match="payment"):
        _codec.decode(data, "", annotation)


async def test_nan_is_rejected_in_results_and_payload_updates(app):

    @app.job(queue="q")
    async def mean(job, args: float) -> float:
        with pytest.raises(PayloadInvalid):
            await job.update_payload(math.inf)
        return math.nan

    async with testing.env(app):
        handle = await mean.add(1.0)
        with pytest.raises(JobFailed, match="JSON cannot represent nan"):
            await handle.result()
        with pytest.raises(PayloadInvalid):
            await handle.update(payload=math.nan)


async def test_strict_mode_rejects_a_missing_result():
    app = Anvil(strict_payloads=True)

    @app.job(queue="q")
    async def count(job, args: None) -> int: ...

    async with testing.env(app):
        with pytest.raises(JobFailed, match="Expected `int`"):
            await (await count.add(None)).result()


async def test_worker_needs_only_the_payload_annotation(app):

    async def scale(job: Job, args: Card, factor: Real) -> Real:
        return args.number * factor

    double = app.job(queue="q", name="double")(functools.partial(scale, factor=2))
    async with testing.env(app):
        handle = await double.add(Card(number=2))
        assert await app.ref("q", "double").handle(handle.id).result() == 4
    with pytest.raises(TypeError, match=r"'Real' is not defined.*TYPE_CHECKING"):
        _ = double.result_type


@dataclass
class Ratio:
    value: Real | None = None


class RatioFields(TypedDict):
    value: NotRequired[Real]


class RatioStruct(msgspec.Struct):
    # Older versions of msgspec evaluate an unquoted annotation when they create the class.
    value: "Real | None" = None  # noqa: UP037


@dataclass
class Report:
    ratio: Ratio | None = None


@pytest.mark.parametrize("payload_type", [Ratio, RatioFields, RatioStruct, Report, Ratio | None])
async def test_field_type_that_is_imported_only_for_type_checking_is_explained(app, payload_type):
    @app.job(queue="q", max_attempts=1)
    async def read(job, args: payload_type) -> None: ...

    async with testing.env(app):
        handle = await app.ref("q", "read").add({})
        with pytest.raises(JobFailed, match=r"'Real' is not defined.*outside `if TYPE_CHECKING`"):
            await handle.result()


@dataclass
class Refund:
    total: int


@dataclass
class PartialRefund(Refund):
    percent: int


class GiftCard(Card):
    message: str


@pytest.mark.parametrize(
    ("value", "annotation", "problem"),
    [
        (PartialRefund(500, 10), Refund, "$: PartialRefund arrives as Refund"),
        ([Refund(1), PartialRefund(5, 10)], list[Refund], "$[1]: PartialRefund arrives as Refund"),
        (GiftCard(number=1, message="hi"), Card, "$: GiftCard arrives as Card"),
    ],
)
def test_payload_of_a_subclass_is_rejected(value, annotation, problem):
    with pytest.raises(PayloadInvalid) as caught:
        round_trip(value, annotation)
    assert str(caught.value).startswith(f"{problem}. Declare its class")


def test_subclass_is_sent_once_it_is_declared_or_converted():
    partial = PartialRefund(500, 10)
    assert round_trip(partial, PartialRefund) == partial
    assert round_trip(Refund(partial.total), Refund) == Refund(500)


def test_result_of_a_subclass_only_gets_a_warning(caplog):
    encoder = Anvil().ref("bank", "refund", Any, Refund).result_encoder
    assert encoder.encode(PartialRefund(500, 10), None)[0] == b'{"total":500,"percent":10}'
    assert "in the result of" in caplog.text


type Blob = bytes
type Context = anvilmq.Job
type Swapped[K, V] = tuple[V, K]
OldJson = dict[str, "OldJson"] | list["OldJson"] | int


class Speed(enum.Enum):
    FAST = "fast"


@dataclass
class Labelled[T](Box[T]):
    label: str


@dataclass
class Refunds(Box[Refund]):
    choice: Card | Cash


class Rounded(BaseModel):
    amount: Annotated[float, PlainSerializer(round)]


@pytest.mark.parametrize(
    ("value", "annotation"),
    [
        (b"\xff", Blob),
        (b"\xff", Blob | None),
        ("abcd", bytes | str),
        ((Decimal(1), "2"), Swapped[str, Decimal]),
        ({"a": [{"b": 1}]}, OldJson),
        (Speed.FAST, Literal[Speed.FAST]),
        (Labelled([Card(number=1)], "a"), Labelled[Card | Cash]),
        (Refunds([Refund(1)], Card(number=1)), Refunds),
    ],
)
def test_value_arrives_with_its_declared_type(value, annotation):
    assert repr(round_trip(value, annotation, strict=True)) == repr(value)


async def test_handler_can_declare_its_parameters_with_aliases(app):
    @app.job(queue="q")
    async def name(context: Context) -> Blob:
        return context.name.encode()

    async with testing.env(app):
        assert await (await name.add()).result() == name.name.encode()


@pytest.mark.parametrize(
    ("value", "annotation", "problem"),
    [
        ({"id": UUID(int=1)}, dict[str, str | UUID], "$.id: UUID arrives as str"),
        ({1: 2}, dict[str | int, int] | dict[str, int], "$: the dict arrives with different keys"),
        (Rounded(amount=0.5), Rounded, "$.amount: float arrives with a different value"),
    ],
)
def test_declared_value_that_would_change_is_rejected(value, annotation, problem):
    with pytest.raises(PayloadInvalid) as caught:
        round_trip(value, annotation)
    assert str(caught.value).startswith(problem)


def test_declared_value_is_still_rejected_after_an_accepted_conversion():
    job = Anvil().ref("q", "n", list[str | UUID])
    job.spec(("a",))
    with pytest.raises(PayloadInvalid):
        job.spec([UUID(int=1)])


@pytest.mark.parametrize(
    ("value", "annotation", "received"),
    [
        ((1, 2), Sequence[int], [1, 2]),
        (((1,), {"a": (2,)}), tuple[tuple[int], dict[str, Any]], ((1,), {"a": [2]})),
        ({"items": ["1.5"]}, Box[Decimal], Box([Decimal("1.5")])),
    ],
)
def test_value_whose_type_is_not_declared_is_still_converted(value, annotation, received):
    assert round_trip(value, annotation) == received


@dataclass
class Shipment:
    id: UUID
    parcels: int = 1


class CamelShipment(msgspec.Struct, rename="camel"):
    order_id: int


@pytest.mark.parametrize(
    ("value", "annotation", "received"),
    [
        ({"id": str(UUID(int=1))}, Shipment | dict[str, Any], Shipment(UUID(int=1))),
        ({"id": str(UUID(int=1))}, Shipment | dict[str, str], Shipment(UUID(int=1))),
        ({"orderId": 1}, CamelShipment | dict[str, int], CamelShipment(1)),
        ({"other": 1}, Shipment | dict[str, Any], {"other": 1}),
    ],
)
def test_dict_is_converted_to_the_class_in_a_union_that_has_its_keys(value, annotation, received):
    assert round_trip(value, annotation) == received


def test_dict_that_would_lose_a_key_to_the_class_in_a_union_is_rejected():
    with pytest.raises(PayloadInvalid, match="dict arrives as Shipment"):
        round_trip({"id": str(UUID(int=1)), "note": "fragile"}, Shipment | dict[str, Any])


type Millis = Annotated[int, {"unit": "ms"}]
type Payment = Annotated[Cash | Cheque, Field(discriminator="kind"), ["unhashable"]]


@pytest.mark.parametrize(
    ("value", "annotation"),
    [(5, Millis), (5, Millis | None), ([5], list[Millis]), (Cheque(amount=1), Payment)],
)
async def test_alias_may_have_metadata_that_is_not_hashable(app, value, annotation):
    def echo(args: annotation) -> annotation:
        return args

    @app.job(queue="q", max_attempts=1)
    async def work(job: anvilmq.Job, args: annotation) -> annotation:
        return await job.step("echo", echo, args)

    async with testing.env(app):
        assert await (await work.add(value)).result() == value


def test_time_that_a_change_of_the_clocks_repeats_is_accepted():
    repeated = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    assert round_trip(repeated, datetime).isoformat() == "2030-10-27T02:30:00+01:00"


@pytest.mark.parametrize(
    "send",
    [
        lambda app, graph, step: graph.step("b", app.ref("q", "b"), [step.result, math.nan]),
        lambda app, graph, step: graph.step("b", app.ref("q", "b"), for_each=[math.nan]),
        lambda app, graph, step: graph.step("b", Template("export", {"rate": math.nan})),
        lambda app, graph, step: graph.set_result([step.result, math.nan]),
        lambda app, graph, step: app.trigger_sync("nightly", payload=math.nan),
        lambda app, graph, step: app.schedule_sync(
            "nightly", "export", every="1h", parameters={"rate": math.nan}
        ),
        lambda app, graph, step: approvals.approving(math.nan),
    ],
)
def test_nan_is_rejected_in_the_inputs_of_graphs_and_schedules(app, send):
    graph = anvilmq.Graph("report")
    step = graph.step("a", app.ref("q", "a"))
    with testing.env_sync(app), pytest.raises(PayloadInvalid, match="JSON cannot represent nan"):
        send(app, graph, step)
