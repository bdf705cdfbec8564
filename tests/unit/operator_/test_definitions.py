"""Conversion of custom resources to broker requests."""

from typing import Any

import pytest

from anvilmq_manifests.definitions import spec_hash
from anvilmq_operator import definitions, model
from anvilmq_proto.v1 import flow_template_service_pb2, scheduler_service_pb2, types_pb2
from tests.unit.operator_.harness import MANAGER, make_scheduler


def a_resource(kind: str = "JobScheduler", **spec: Any) -> model.Resource:
    base = (
        make_scheduler(**spec)
        if kind == "JobScheduler"
        else {"metadata": {"name": "x"}, "spec": spec}
    )
    base["metadata"] |= {"namespace": "shop", "uid": "u-1", "generation": 4}
    return model.resource(kind, base)


def sent(**spec: Any) -> scheduler_service_pb2.SchedulerSpec:
    return definitions.scheduler_request(a_resource(**spec), MANAGER).scheduler.spec


def test_every_job_field_is_converted() -> None:
    job = {
        "queue": "reports",
        "name": "nightly",
        "data": {"b": 1, "a": [True, None, "ü"]},
        "headers": {"h": "1"},
        "labels": {"team": "finance"},
        "priority": 7,
        "delaySeconds": 2,
        "maxAttempts": 5,
        "backoff": {
            "type": "Fixed",
            "delaySeconds": 10,
            "maxDelaySeconds": 600,
            "jitterPercent": 25,
        },
        "leaseSeconds": 30,
        "attemptTimeoutSeconds": 1800,
        "expiresAfterSeconds": 240,
        "maxStalled": 0,
        "groupId": "ecb",
        "ttlSecondsAfterFinished": 60,
    }
    backoff = types_pb2.Backoff(
        kind=types_pb2.BACKOFF_KIND_FIXED, delay_ms=10_000, max_delay_ms=600_000, jitter=0.25
    )
    assert sent(jobTemplate=job).job == types_pb2.JobSpec(
        queue="reports",
        name="nightly",
        data='{"a":[true,null,"ü"],"b":1}'.encode(),
        headers={"h": "1"},
        labels={"team": "finance"},
        priority=7,
        delay_ms=2_000,
        group_id="ecb",
        expires_after_ms=240_000,
        policy=types_pb2.JobPolicy(
            max_attempts=5,
            backoff=backoff,
            lease_ms=30_000,
            attempt_timeout_ms=1_800_000,
            max_stalled=0,
            retain_completed_ms=60_000,
            retain_failed_ms=60_000,
        ),
    )


def test_unset_policy_is_omitted() -> None:
    assert not sent(jobTemplate={"queue": "q", "name": "n"}).job.HasField("policy")


def test_zero_is_distinct_from_unset() -> None:
    job = {
        "maxStalled": 0,
        "ttlSecondsAfterFinished": 0,
        "backoff": {"delaySeconds": 0, "jitterPercent": 0},
    }
    policy = sent(jobTemplate={"queue": "q", "name": "n", **job}).job.policy
    for field in ("max_stalled", "retain_completed_ms", "retain_failed_ms"):
        assert (policy.HasField(field), getattr(policy, field)) == (True, 0)
    for field in ("delay_ms", "jitter"):
        assert (policy.backoff.HasField(field), getattr(policy.backoff, field)) == (True, 0)


@pytest.mark.parametrize("text", ['{"n":  1.0}', "[1, 2]", '"text"', "12345678901234567890"])
def test_data_json_is_sent_verbatim(text: str) -> None:
    assert sent(jobTemplate={"queue": "q", "name": "n", "dataJSON": text}).job.data == text.encode()


def test_scheduler_options_are_converted() -> None:
    spec = sent(
        startTime="2027-01-01T00:00:00Z",
        endTime="2028-01-01T00:00:00+01:00",
        limit=9,
        jitterSeconds=30,
        suspend=True,
        concurrencyPolicy="Replace",
        startingDeadlineSeconds=3600,
        catchUpPolicy="All",
        maxCatchUpRuns=7,
    )
    assert (spec.schedule.start_at_ms, spec.schedule.end_at_ms) == (
        1_798_761_600_000,
        1_830_294_000_000,
    )
    assert (spec.schedule.limit, spec.schedule.jitter_ms, spec.suspended) == (9, 30_000, True)
    assert spec.concurrency_policy == scheduler_service_pb2.CONCURRENCY_POLICY_REPLACE
    assert (spec.catch_up, spec.max_catch_up_runs) == (scheduler_service_pb2.CATCH_UP_POLICY_ALL, 7)
    assert spec.starting_deadline_ms == 3_600_000


def test_interval_omits_the_default_time_zone() -> None:
    resource = a_resource(everySeconds=300, offsetSeconds=15, schedule="", timeZone="Etc/UTC")
    schedule = definitions.scheduler_request(resource, MANAGER).scheduler.spec.schedule
    assert (schedule.every_ms, schedule.offset_ms, schedule.time_zone, schedule.cron) == (
        300_000,
        15_000,
        "",
        "",
    )


def test_suspended_is_always_set() -> None:
    assert sent().HasField("suspended")
    assert not sent().suspended


def test_owner_identifies_the_resource_and_installation() -> None:
    resource = a_resource(deletionPolicy="Retain")
    owner = definitions.owner(resource, MANAGER)
    assert owner == types_pb2.Owner(
        kind="JobScheduler",
        namespace="shop",
        name="nightly",
        uid="u-1",
        generation=4,
        spec_hash=spec_hash("nightly", resource.spec),
        manager=MANAGER,
        retain=True,
    )


def test_hash_is_stable_and_ignores_key_order() -> None:
    assert spec_hash("a", {"x": 1, "y": {"p": 1, "q": 2}}) == spec_hash(
        "a", {"y": {"q": 2, "p": 1}, "x": 1}
    )
    assert spec_hash("a", {"x": 1}) != spec_hash("b", {"x": 1})
    assert spec_hash("a", {"x": 1}) != spec_hash("a", {"x": 1.5})
    # Changing this hash would make an upgraded operator resend every definition.
    assert spec_hash("nightly", {"schedule": "@daily"}) == (
        "5face4cc802e578e712220c4d61939a2e86ac2ebe4e1ced6f5a54ca7831fa4c3"
    )


def test_template_tree_preserves_node_order() -> None:
    nodes = [
        {"name": "a", "job": {"queue": "q", "name": "n"}},
        {
            "name": "b",
            "parent": "a",
            "job": {"queue": "q", "name": "n"},
            "onFailure": "BlockParent",
        },
        {"name": "c", "parent": "a", "job": {"queue": "q", "name": "n"}},
        {"name": "d", "parent": "b", "job": {"queue": "q", "name": "n"}},
    ]
    params = [
        {"name": "day"},
        {"name": "parts", "type": "Integer", "default": 2, "enum": [1, 2]},
        {"name": "none", "type": "Object", "default": None},
    ]
    template = definitions.template_request(
        a_resource("FlowTemplate", nodes=nodes, params=params), MANAGER
    ).template
    assert [child.key for child in template.root.children] == ["b", "c"]
    assert template.root.children[0].children[0].key == "d"
    assert template.root.children[0].on_failure == types_pb2.CHILD_FAILURE_POLICY_BLOCK_PARENT
    day, parts, none = template.parameters
    assert (day.type, day.HasField("default_json")) == (
        flow_template_service_pb2.PARAMETER_TYPE_STRING,
        False,
    )
    assert (parts.default_json, list(parts.enum_json)) == ("2", ["1", "2"])
    assert none.default_json == "null"


@pytest.mark.parametrize(
    "spec",
    [{"nodes": []}, {"nodes": [{"name": "a", "parent": "b", "job": {"queue": "q", "name": "n"}}]}],
)
def test_template_without_a_root_is_malformed(spec: dict[str, Any]) -> None:
    with pytest.raises(model.Malformed, match=r"spec\.nodes"):
        definitions.template_request(a_resource("FlowTemplate", **spec), MANAGER)


def test_unknown_enum_value_is_malformed() -> None:
    with pytest.raises(model.Malformed, match="concurrencyPolicy"):
        sent(concurrencyPolicy="Sometimes")
