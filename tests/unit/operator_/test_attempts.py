"""Rendering and interpreting the Kubernetes Job of an attempt."""

from __future__ import annotations

import json
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from anvilmq_operator.plan import attempts
from anvilmq_operator.pools import Handler, Pool, RunnerConfig
from anvilmq_operator.render import attempt as render
from anvilmq_operator.render.attempt import AttemptId, PayloadUnusable
from anvilmq_proto.v1 import types_pb2 as types

POOL = Pool("shop", "batch", "uid-1")
ATTEMPT = AttemptId("01JAAAAAAAAAAAAAAAAAAAAAAA", 2)


def job(value, payload, **container):
    template = {"spec": {"containers": [{"name": "main", "env": [{"name": "V", "value": value}], **container}]}}
    return render.job(POOL, Handler("dump", template), ATTEMPT, labels={}, variables={}, payload=payload, timeout_s=9)


def expanded(value, payload):
    """Return the variable as the kubelet expands it, in a container where every other variable is LEAKED."""
    (container,) = job(value, payload)["spec"]["template"]["spec"]["containers"]
    return re.sub(
        r"\$\$|\$\([^)]*\)", lambda match: "$" if match[0] == "$$" else "LEAKED", container["env"][-1]["value"]
    )


@settings(derandomize=True, max_examples=200)
@given(st.lists(st.sampled_from(["$", "(", ")", "$(HOME)", "$(data.a)", "-", "\n", '"', "\\", "é"])).map("".join))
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
    names = {AttemptId(ATTEMPT.job_id, 1_000, starts).job_name(handler) for starts in (0, 1, 9_999_999)}
    assert len(names) == 3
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
    status["initContainerStatuses"] = [{"name": "sidecar", "state": sidecar}, {"name": "init", "state": init}]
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
        ([], "the pod was deleted before it finished"),
    ],
)
def test_failure_names_the_container_that_caused_it(pods, summary):
    assert attempts.failure({}, pods).summary == summary


def test_slow_init_container_does_not_count_toward_the_start_timeout():
    assert not attempts.is_starting(pod("Pending", init={"running": {}}))
    assert attempts.is_starting(pod("Pending", sidecar={"running": {}}, init=exited(0)))


def test_start_timeout_for_a_replacement_begins_once_the_evicted_pod_has_terminated():
    evicted = [{"type": "DisruptionTarget", "status": "True"}]
    assert attempts.current_pod([pod("Running", conditions=evicted)]) is not None
    assert attempts.current_pod([pod("Failed", conditions=evicted)]) is None


def test_runner_config_is_stable_and_round_trips():
    config = RunnerConfig(POOL, ("a",), 2, (Handler("dump", {"spec": {}, "metadata": {}}),))
    reordered = RunnerConfig(POOL, ("a",), 2, (Handler("dump", {"metadata": {}, "spec": {}}),))
    assert RunnerConfig.decode(config.encode()) == config
    assert config.encode() == reordered.encode()
