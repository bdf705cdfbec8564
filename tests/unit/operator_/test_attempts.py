"""Rendering and interpreting the Kubernetes Job of an attempt."""

import json
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from anvilmq_operator import conditions
from anvilmq_operator.plan.pools import attempts
from anvilmq_operator.pools import RunnerConfig
from anvilmq_pods import attempt as render
from anvilmq_pods import pod_status
from anvilmq_pods.attempt import AttemptId, PayloadUnusable
from anvilmq_pods.handlers import Handler, Pool
from anvilmq_proto.v1 import types_pb2 as types

POOL = Pool("shop", "batch", "uid-1")
ATTEMPT = AttemptId("01JAAAAAAAAAAAAAAAAAAAAAAA", 2)


def job(value, payload, **container):
    template = {
        "spec": {
            "containers": [{"name": "main", "env": [{"name": "V", "value": value}], **container}]
        }
    }
    return render.job(
        POOL,
        Handler("dump", template),
        ATTEMPT,
        labels={},
        variables={},
        payload=payload,
        timeout_s=9,
    )


def expanded(value, payload):
    """Return the variable as the kubelet expands it, when every other variable is LEAKED."""
    (container,) = job(value, payload)["spec"]["template"]["spec"]["containers"]
    return re.sub(
        r"\$\$|\$\([^)]*\)",
        lambda match: "$" if match[0] == "$$" else "LEAKED",
        container["env"][-1]["value"],
    )


@settings(derandomize=True, max_examples=200)
@given(
    st.lists(
        st.sampled_from(["$", "(", ")", "$(HOME)", "$(data.a)", "-", "\n", '"', "\\", "é"])
    ).map("".join)
)
def test_any_text_survives_variable_expansion(text):
    assert expanded("<$(data.a)$(data.a)>", json.dumps({"a": text}).encode()) == f"<{text}{text}>"


@pytest.mark.parametrize(
    ("value", "expected"),
    [
        ("$(data.big)", "12345678901234567890.10"),
        ("$(data.list.1.x)", "null"),
        ("$(data.list)", '[1,{"x":null}]'),
        ("$$(data.big)", "$(data.big)"),
        ("$(database)", "LEAKED"),
    ],
)
def test_references(value, expected):
    assert expanded(value, b'{"big":12345678901234567890.10,"list":[1,{"x":null}]}') == expected


@pytest.mark.parametrize(
    ("payload", "text"),
    [
        (b"", "no such field"),
        (b"[]", "no such field"),
        (b"plain text", "no such field"),
        (b"[" * 100_000, "no such field"),
        (b'{"a": "\\u0000"}', "NUL character"),
        (b"\xff", "only UTF-8 text"),
        (b" " * (render.MAX_PAYLOAD_BYTES + 1), "at most 131,072"),
    ],
    ids=range(7),
)
def test_unusable_payload_is_explained(payload, text):
    with pytest.raises(PayloadUnusable, match=text):
        job("$(data.a)", payload)


def test_job_never_retries_or_expires_by_itself_and_keeps_its_arguments():
    spec = job("", b'{"a": "x"}', args=["$(data.a)"])["spec"]
    assert (spec["backoffLimit"], spec["activeDeadlineSeconds"]) == (0, 9)
    assert "ttlSecondsAfterFinished" not in spec
    assert spec["template"]["spec"]["containers"][0]["args"] == ["$(data.a)"]


@pytest.mark.parametrize("handler", ["Send E-Mail!", "日本", "x" * 128, "a" * 19 + "-b"])
def test_job_names_are_valid_and_differ_after_a_manual_retry(handler):
    ids = [AttemptId(ATTEMPT.job_id, 1_000, starts) for starts in (0, 1, 9_999_999)]
    names = {item.job_name(handler, replacement) for item in ids for replacement in (0, 999)}
    assert len(names) == 6
    assert all(re.fullmatch(r"[a-z0-9][a-z0-9-]{0,61}[a-z0-9]", name) for name in names)


@pytest.mark.parametrize(
    ("stored", "is_current"),
    [
        ({"state": "JOB_STATE_ACTIVE", "attempt": 2}, True),
        ({"state": "JOB_STATE_WAITING", "attempt": 1}, True),  # Released or stalled.
        ({"state": "JOB_STATE_DELAYED", "attempt": 2}, False),  # Timed out.
        ({"state": "JOB_STATE_ACTIVE", "attempt": 3}, False),
        ({"state": "JOB_STATE_ACTIVE", "attempt": 2, "cancel_requested": True}, False),
        ({"state": "JOB_STATE_FAILED", "attempt": 1, "finished_at_ms": 1}, False),
        ({"state": "JOB_STATE_ACTIVE", "attempt": 2, "starts_before_retry": 2}, False),
    ],
)
def test_attempt_is_current_only_while_the_broker_needs_it(stored, is_current):
    assert attempts.is_current(ATTEMPT, types.Job(**stored)) is is_current


def pod(phase, *, init=None, sidecar=None, main=None, **status):
    spec = {
        "initContainers": [{"name": "sidecar", "restartPolicy": "Always"}, {"name": "init"}],
        "containers": [{"name": "main"}],
    }
    status["initContainerStatuses"] = [
        {"name": "sidecar", "state": sidecar},
        {"name": "init", "state": init},
    ]
    status["containerStatuses"] = [{"name": "main", "state": main}]
    return {"metadata": {"name": "p"}, "spec": spec, "status": {"phase": phase, **status}}


def exited(code):
    return {"terminated": {"exitCode": code}}


@pytest.mark.parametrize(
    ("pods", "summary"),
    [
        (
            [pod("Failed", sidecar=exited(143), init=exited(0), main=exited(3))],
            "container main of pod p exited with code 3",
        ),
        ([pod("Failed", init=exited(2))], "container init of pod p exited with code 2"),
        ([pod("Failed", reason="Evicted", main=exited(137))], "pod p failed: Evicted"),
    ],
)
def test_failure_names_the_container_that_caused_it(pods, summary):
    assert pod_status.failure(pods).summary == summary


def test_slow_init_container_does_not_count_toward_the_start_timeout():
    assert not attempts.is_starting(pod("Pending", init={"running": {}}))
    assert attempts.is_starting(pod("Pending", sidecar={"running": {}}, init=exited(0)))


def test_pending_pod_whose_outcome_is_decided_is_not_starting():
    assert not attempts.is_starting(pod("Pending", init=exited(0), main=exited(0)))
    assert not attempts.is_starting(pod("Pending", init=exited(0), main=exited(1)))
    assert not attempts.is_starting(pod("Pending", init=exited(1)))


def test_pod_is_starting_until_its_last_container_has_started():
    live = pod("Pending", init=exited(0), main={"running": {}})
    live["spec"]["containers"].append({"name": "second"})
    assert attempts.is_starting(live)


EVICTED = [
    {
        "type": "DisruptionTarget",
        "status": "True",
        "reason": "Drain",
        "lastTransitionTime": "2027-01-15T07:00:05Z",
    }
]


def deleting(live):
    live["metadata"] |= {
        "deletionTimestamp": "2027-01-15T07:00:35Z",
        "deletionGracePeriodSeconds": 30,
    }
    return live


def ended_at(second):
    return {"terminated": {"exitCode": 0, "finishedAt": f"2027-01-15T07:00:0{second}Z"}}


@pytest.mark.parametrize(
    ("live", "description"),
    [
        (pod("Running", conditions=EVICTED), ""),
        (deleting(pod("Running", conditions=EVICTED)), "pod p was evicted (Drain)"),
        (deleting(pod("Running")), "pod p was deleted"),
        (pod("Succeeded", main=ended_at(6), conditions=EVICTED), "pod p was evicted (Drain)"),
        (deleting(pod("Succeeded", main=ended_at(4), conditions=EVICTED)), ""),
        (deleting(pod("Succeeded", main=ended_at(4))), ""),
    ],
)
def test_pod_is_disrupted_only_if_it_was_stopped_before_it_had_finished(live, description):
    assert attempts.disruption({}, [live]) == description


@pytest.mark.parametrize(
    ("timeout_s", "late_s", "must_wait"), [(60, 59, True), (60, 60, False), (0, 86_400, True)]
)
def test_pod_is_given_up_after_its_deletion_deadline(timeout_s, late_s, must_wait):
    now_ms = conditions.parse_ms("2027-01-15T07:00:35Z") + late_s * 1_000
    assert attempts.may_be_running(deleting(pod("Running")), timeout_s, now_ms) is must_wait


@pytest.mark.parametrize(
    ("live", "after_s", "has_succeeded"),
    [
        (pod("Succeeded"), 59, True),
        (pod("Succeeded"), 60, False),
        (pod("Running"), 0, False),
        (pod("Succeeded", conditions=EVICTED), 0, False),
        (deleting(pod("Succeeded")), 0, False),
    ],
)
def test_only_an_undisturbed_pod_within_its_deadline_succeeds_before_its_job(
    live, after_s, has_succeeded
):
    started = "2027-01-15T07:00:00Z"
    running = {"metadata": {"creationTimestamp": started}, "spec": {"activeDeadlineSeconds": 60}}
    assert (
        attempts.has_succeeded(running, live, conditions.parse_ms(started) + after_s * 1_000)
        is has_succeeded
    )


def test_failed_container_beside_a_running_one_and_a_silent_node_are_reported():
    live = pod("Running", main=exited(3))
    live["spec"]["containers"].append({"name": "proxy"})
    live["status"]["containerStatuses"].append({"name": "proxy", "state": {"running": {}}})
    message = "container main of pod p exited with code 3, but proxy is still running"
    assert attempts.running_problem(live) == ("ContainerFailed", message)
    silent = [{"type": "Ready", "status": "False"}, {"type": "ContainersReady", "status": "True"}]
    assert (
        attempts.running_problem(pod("Running", main={"running": {}}, conditions=silent))[0]
        == "NodeNotReady"
    )
    assert attempts.running_problem(pod("Running", main={"running": {}})) is None


def test_readable_labels_are_valid():
    labels = render.readable_labels("etl/Send mail!", "q:" + "x" * 126, None)
    assert labels == {"anvilmq.io/handler": "etl-Send-mail", "anvilmq.io/queue": "q-" + "x" * 61}


def test_runner_config_is_stable_and_round_trips():
    config = RunnerConfig(POOL, ("a",), 2, (Handler("dump", {"spec": {}, "metadata": {}}),))
    reordered = RunnerConfig(POOL, ("a",), 2, (Handler("dump", {"metadata": {}, "spec": {}}),))
    assert RunnerConfig.decode(config.encode()) == config
    assert config.encode() == reordered.encode()
