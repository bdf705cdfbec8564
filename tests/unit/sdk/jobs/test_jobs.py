"""Job definitions and option validation."""

# Many applications use this import, which turns the annotations of their handlers into strings.
from __future__ import annotations

from datetime import UTC, datetime, timedelta, timezone
from typing import Any, cast

import msgspec
import pytest

from anvilmq import Anvil, Job, errors, exponential, fixed
from anvilmq import options as job_options
from anvilmq_proto.v1 import types_pb2 as types
from tests.unit.sdk.harness import SdkHarness


class Resize(msgspec.Struct):
    url: str
    width: int = 800


async def resize(job: Job, args: Resize) -> str:
    """Makes it smaller."""
    return args.url


def wire_of(**options: Any) -> types.JobSpec:
    job = Anvil().job(queue="images")(resize)
    return job.spec(Resize("u"), **options).wire


def test_definition_reflects_its_handler(app: Anvil) -> None:
    job = app.job(queue="images", no_retry_on=[ValueError])(resize)
    assert (job.queue, job.name, job.is_async, job.no_retry_on) == (
        "images",
        "resize",
        True,
        (ValueError,),
    )
    assert (job.payload_type, job.result_type) == (Resize, str)
    assert job.__doc__ == "Makes it smaller."
    assert app.registry.find("images", "resize") is job
    assert app.registry.find("images", "other") is None
    assert list(app.registry) == [job]


async def test_calling_a_definition_calls_its_handler(app: Anvil) -> None:
    job = app.job(queue="images")(resize)
    assert await job(cast("Job", None), Resize("u")) == "u"

    @app.job(queue="images", name="count")
    def plain(job: Job, args: list[int]) -> int:
        return len(args)

    assert plain.is_async is False
    assert plain(cast("Job", None), [1, 2]) == 2


def test_duplicate_definition_is_rejected(app: Anvil) -> None:
    app.job(queue="images")(resize)
    with pytest.raises(ValueError, match=r"defined twice: .*test_jobs\.resize and"):
        app.job(queue="images")(resize)
    app.job(queue="images", name="other")(resize)
    app.job(queue="others")(resize)


def test_invalid_handler_signature_is_rejected() -> None:
    with pytest.raises(TypeError, match="must accept"):
        Anvil().job(queue="images")(cast("Any", lambda *arguments: None))
    with pytest.raises(TypeError, match="must accept"):
        Anvil().job(queue="images")(cast("Any", lambda job, args, more: None))
    Anvil().job(queue="images", name="one")(cast("Any", lambda job, args, more=1: None))


def test_positional_queue_suggests_the_keyword() -> None:
    job = cast("Any", Anvil().job)
    with pytest.raises(TypeError, match=r"Use @app\.job\(queue='orders'\)"):
        job("orders")
    with pytest.raises(TypeError, match=r"Use @app\.job\(queue='\.\.\.'\)"):
        job(resize)


def test_forward_references_are_resolved(app: Anvil) -> None:

    @app.job(queue="images")
    async def later(job: Job, args: Later) -> Later:
        return args

    assert later.payload_type is Later


def test_unresolvable_annotation_error_names_the_job() -> None:
    def lost(job: Job, args: Nowhere) -> None:  # type: ignore[name-defined]  # noqa: F821
        ...

    job = Anvil().job(queue="images")(lost)
    with pytest.raises(TypeError, match=r"images/lost.*Nowhere"):
        _ = job.payload_type


class Later(msgspec.Struct): ...


@pytest.mark.parametrize("queue", ["", "-a", "a b", "ä", "a" * 129, "a/b"])
def test_invalid_queue_name_is_rejected(queue: str) -> None:
    with pytest.raises(ValueError, match="queue name"):
        Anvil().ref(queue, "job")


@pytest.mark.parametrize("name", ["", "a\n", "ä" * 65])
def test_invalid_job_name_is_rejected(name: str) -> None:
    with pytest.raises(ValueError, match="job name"):
        Anvil().ref("queue", name)


def test_options_map_to_protobuf_fields() -> None:
    noon = datetime(2030, 1, 1, 12, tzinfo=timezone(timedelta(hours=2)))
    wire = wire_of(
        priority=5, lifo=True, headers={"a": "b"}, labels={"c": "d"}, idempotency_key="k",
        idempotency_mode="release_on_finish", run_at=noon, expires_at=noon, group_id="g", order_key=noon,
        max_attempts=7, backoff=fixed("3s", jitter=0), lease="1m", attempt_timeout=timedelta(minutes=5), max_stalled=0,
        max_starts=50, retain_completed="0", retain_failed="2d", receipt_ttl="1h",
    )  # fmt: skip
    at_ms = int(datetime(2030, 1, 1, 10, tzinfo=UTC).timestamp() * 1_000)
    assert wire == types.JobSpec(
        queue="images", name="resize", data=b'{"url":"u","width":800}', priority=5, lifo=True, headers={"a": "b"},
        labels={"c": "d"}, idempotency_key="k", idempotency_mode=types.IDEMPOTENCY_MODE_RELEASE_ON_FINISH,
        run_at_ms=at_ms, expires_at_ms=at_ms, group_id="g", order_key=at_ms,
        policy=types.JobPolicy(
            max_attempts=7, backoff=types.Backoff(kind=types.BACKOFF_KIND_FIXED, delay_ms=3_000, jitter=0),
            lease_ms=60_000, attempt_timeout_ms=300_000, max_stalled=0, max_starts=50, retain_completed_ms=0,
            retain_failed_ms=172_800_000, receipt_ttl_ms=3_600_000,
        ),
    )  # fmt: skip
    assert wire_of(delay="5m", expires_after="1h", order_key=7, group_id="g").delay_ms == 300_000


def test_unset_options_are_not_sent() -> None:
    assert wire_of() == types.JobSpec(
        queue="images", name="resize", data=b'{"url":"u","width":800}'
    )
    assert wire_of(backoff=exponential("1s")).policy.backoff == types.Backoff(
        kind=types.BACKOFF_KIND_EXPONENTIAL, delay_ms=1_000
    )


def test_add_options_override_or_clear_defaults() -> None:
    job = Anvil().job(
        queue="images",
        priority=5,
        max_attempts=7,
        labels={"a": "1"},
        backoff=exponential("1s", max="5m", jitter=1),
    )(resize)
    plain = job.spec(Resize("u")).wire
    assert (plain.priority, plain.policy.max_attempts, dict(plain.labels)) == (5, 7, {"a": "1"})
    assert plain.policy.backoff.max_delay_ms == 300_000
    other = job.spec(
        Resize("u"), priority=0, max_attempts=None, labels={"b": "2"}, backoff=fixed("2s")
    ).wire
    assert (other.priority, dict(other.labels)) == (0, {"b": "2"})
    assert not other.policy.HasField("max_attempts")
    assert other.policy.backoff == types.Backoff(kind=types.BACKOFF_KIND_FIXED, delay_ms=2_000)
    assert job.spec(Resize("u")).wire == plain, "overrides must not modify the definition"


def test_every_supported_protobuf_field_has_an_option() -> None:
    without = {"name", "data", "content_type", "policy"}
    fields = {field.name for field in types.JobSpec.DESCRIPTOR.fields} - without
    fields |= {field.name for field in types.JobPolicy.DESCRIPTOR.fields}
    named = {field.removesuffix("_ms").removesuffix("_at_ms") for field in fields}
    named -= {"ignore_handler_limits"}  # The SDK sets this when a limit is overridden with None.
    named -= {"call_digest"}  # The SDK computes this for a job that has an idempotency key.
    named -= {"history"}  # Only the tool that copies a backlog from another system sets this.
    assert set(job_options.SpecOptions.__annotations__) == named
    assert {*job_options._SPEC_FIELDS, *job_options._POLICY_FIELDS} == named


@pytest.mark.parametrize(
    ("options", "kind", "text"),
    [
        ({"delay": 5}, TypeError, "delay: a duration must be a string with a unit"),
        ({"delay": "5"}, ValueError, "delay: a duration must have a unit"),
        ({"dealy": "5s"}, TypeError, "unknown job option 'dealy'"),
        ({"run_at": datetime(2030, 1, 1)}, ValueError, "run_at: must have a time zone"),  # noqa: DTZ001
        ({"run_at": "tomorrow"}, TypeError, "run_at: must be a datetime"),
        ({"priority": "high"}, TypeError, "priority: must be an integer, got 'high'"),
        ({"priority": 2**40}, ValueError, "priority: "),
        ({"max_attempts": "3"}, TypeError, "max_attempts: must be an integer, got '3'"),
        ({"priority": True}, TypeError, "priority: must be an integer, got True"),
        ({"max_attempts": 0}, ValueError, "max_attempts: must be at least 1, got 0"),
        ({"group_id": "\ud800"}, ValueError, "group_id: .* surrogates not allowed"),
        ({"lifo": "yes"}, TypeError, "lifo: must be True or False, got 'yes'"),
        ({"labels": {"a": 1}}, TypeError, "labels: must be a mapping of strings to strings"),
        ({"headers": "a=b"}, TypeError, "headers: must be a mapping of strings to strings"),
        ({"idempotency_key": 42}, TypeError, "idempotency_key: must be a string, got 42"),
        ({"idempotency_key": ""}, ValueError, "idempotency_key: must not be empty"),
        ({"expires_after": "0"}, ValueError, "expires_after: must be greater than 0"),
        ({"backoff": "5s"}, TypeError, "backoff: must be created with"),
        ({"idempotency_mode": "always"}, ValueError, "idempotency_mode: must be "),
    ],
)
def test_invalid_option_error_names_the_option(
    options: dict[str, Any], kind: type[Exception], text: str
) -> None:
    with pytest.raises(kind, match=f"^{text}"):
        wire_of(**options)


def test_jitter_above_one_is_rejected() -> None:
    with pytest.raises(ValueError, match="jitter"):
        fixed("1s", jitter=1.5)


def test_payload_above_the_protocol_limit_is_rejected_locally() -> None:
    job = Anvil().ref("files", "store", bytes, bytes)
    assert job.spec(b"x" * (15 << 20)).size > 15 << 20
    with pytest.raises(errors.PayloadTooLarge, match="15728641 bytes"):
        job.spec(b"x" * ((15 << 20) + 1))


def test_spec_size_approximates_the_encoded_size() -> None:
    job = Anvil().job(queue="images", labels={"a": "b"})(resize)
    for spec in (
        job.spec(Resize("u" * 1_000)),
        job.spec(Resize("u" * 1_000), headers={"a": "b" * 500}),
    ):
        assert spec.wire.ByteSize() <= spec.size <= spec.wire.ByteSize() + 32


async def test_ref_adds_a_job_without_registering_a_handler(harness: SdkHarness) -> None:
    send = harness.app.ref("mail", "send", Resize, str, max_attempts=2)
    await send.add(Resize("u"), priority=1)
    (job,) = await harness.jobs()
    assert (job.queue, job.name, job.policy.max_attempts, job.priority) == ("mail", "send", 2, 1)
    assert harness.app.registry.find("mail", "send") is None
