"""The warnings, operator check and exit code of `kubectl anvilmq status`."""

import threading
from types import SimpleNamespace

import pytest

from anvilmq_cli.output.terminal import Terminal
from anvilmq_cli.plugin.status import _recent_warnings, print_status

BEFORE, TRANSITION, AFTER = (f"2026-01-01T00:00:0{second}Z" for second in range(3))


@pytest.mark.parametrize(
    ("ready", "reason", "time", "listed"),
    [
        ("True", "Unhealthy", BEFORE, False),
        ("True", "Unhealthy", TRANSITION, False),
        ("True", "Unhealthy", AFTER, True),
        ("False", "Unhealthy", BEFORE, True),
        ("True", "FailedScheduling", BEFORE, False),
        ("False", "FailedScheduling", BEFORE, True),
        ("True", "BackOff", BEFORE, True),
    ],
)
def test_only_startup_warnings_from_before_the_pod_became_ready_are_hidden(
    ready, reason, time, listed
):
    condition = {"type": "Ready", "status": ready, "lastTransitionTime": TRANSITION}
    pod = {"metadata": {"name": "anvilmq-0"}, "status": {"conditions": [condition]}}
    event = {
        "involvedObject": {"kind": "Pod", "name": "anvilmq-0"},
        "reason": reason,
        "lastTimestamp": time,
    }
    assert ("pod/anvilmq-0" in _recent_warnings([event], [pod])) is listed


def test_requests_after_the_first_are_made_together():
    conditions = [{"type": "Ready", "status": "True", "reason": "Available"}]
    broker = {"metadata": {"namespace": "shop"}, "status": {"conditions": conditions}}
    # None of the six requests returns until all have started.
    barrier = threading.Barrier(6, timeout=60)

    def request(name, *_, **__):
        if name == "brokers.anvilmq.io/default":
            return broker
        if name != "pod/anvilmq-0":  # This is read only if the list of pods is empty.
            barrier.wait()
        return {}

    kubectl = SimpleNamespace(get=request, can=request)
    assert print_status(SimpleNamespace(terminal=Terminal()), kubectl) == 0


def operator(*arguments, ready=1):
    spec = {"template": {"spec": {"containers": [{"args": arguments}]}}}
    return {
        "metadata": {"namespace": "system", "name": "operator"},
        "spec": spec,
        "status": {"readyReplicas": ready},
    }


def scheduler(**status):
    metadata = {"namespace": "shop", "name": "nightly", "creationTimestamp": "2020-01-01T00:00:00Z"}
    return {"kind": "JobScheduler", "metadata": metadata, "status": status}


@pytest.mark.parametrize(
    ("states", "deployments", "others", "text", "code"),
    [
        ({}, [operator()], [], "running", 0),
        ({}, [operator(ready=0), operator("--watch-namespace=shop")], [], "running", 0),
        ({"Reachable": "False"}, [operator()], [], "Reachable", 1),
        ({"Stalled": "True"}, [operator()], [], "Stalled", 1),
        ({}, [operator(ready=0)], [], "system/operator has no ready pod", 1),
        ({}, [operator("--watch-namespace=mail")], [], "no operator is installed", 1),
        (
            {},
            None,
            [scheduler(conditions=[], nextScheduleTime="2999-01-01T00:00:00Z")],
            "unknown",
            0,
        ),
        (
            {},
            None,
            [scheduler(conditions=[], nextScheduleTime="2020-01-02T00:00:00Z")],
            "since 2020-01-02",
            1,
        ),
        (
            {},
            None,
            [
                scheduler(conditions=[], nextScheduleTime="2020-01-02T00:00:00Z")
                | {"spec": {"concurrencyPolicy": "Forbid"}}
            ],
            "unknown",
            0,
        ),
        ({}, None, [scheduler(observedGeneration=-1)], "since 2020-01-01", 1),
    ],
)
def test_ready_broker_needs_a_working_operator(capsys, states, deployments, others, text, code):
    conditions = [
        {"type": name, "status": value, "reason": "Any"}
        for name, value in {"Ready": "True", **states}.items()
    ]
    broker = {
        "metadata": {"namespace": "shop"},
        "status": {"conditions": conditions, "reason": "Available"},
    }
    cluster = {
        "brokers.anvilmq.io/default": broker,
        "brokers.anvilmq.io,jobschedulers.anvilmq.io": {"items": [broker, *others]},
        "deployments": {"items": deployments},
    }
    kubectl = SimpleNamespace(
        get=lambda name, *_, **__: cluster.get(name, {}), can=lambda *_: deployments is not None
    )
    assert print_status(SimpleNamespace(terminal=Terminal()), kubectl) == code
    assert text in capsys.readouterr().out


@pytest.mark.parametrize(
    ("generation", "ready", "text", "code"),
    [
        (
            1,
            ("True", "Available", ""),
            "reports: Available, 1/2 replicas ready, 3 active, demand 7",
            0,
        ),
        (1, ("False", "WorkerFailed", "ErrImagePull"), "demand 7: ErrImagePull", 1),
        (2, ("True", "Available", ""), "reports: the operator has not applied the latest spec", 1),
    ],
)
def test_status_reports_each_pool(capsys, generation, ready, text, code):
    condition = dict(zip(("status", "reason", "message"), ready, strict=True), type="Ready")
    status = {
        "observedGeneration": 1,
        "conditions": [condition],
        "workers": "1/2",
        "activeJobs": 3,
        "demand": 7,
    }
    conditions = [{"type": "Ready", "status": "True", "reason": "Available"}]
    cluster = {
        "brokers.anvilmq.io/default": {
            "metadata": {"namespace": "shop"},
            "status": {"conditions": conditions},
        },
        "workerpools.anvilmq.io": {
            "items": [
                {
                    "metadata": {"name": "reports", "namespace": "shop", "generation": generation},
                    "status": status,
                }
            ]
        },
    }
    kubectl = SimpleNamespace(
        get=lambda name, *_, **__: cluster.get(name, {}), can=lambda *_: False
    )
    assert print_status(SimpleNamespace(terminal=Terminal()), kubectl) == code
    assert text in capsys.readouterr().out


@pytest.mark.parametrize(
    ("metadata", "ready", "state"),
    [
        ({}, "True", "Running"),
        ({}, "False", "Not ready"),
        ({"deletionTimestamp": AFTER}, "False", "Terminating"),
    ],
)
def test_pod_is_shown_with_its_node_and_is_running_only_while_ready(capsys, metadata, ready, state):
    injected_sidecar = {"name": "mesh-proxy", "image": "proxy"}
    broker = {"name": "broker", "image": "broker"}
    pod = {
        "metadata": {"name": "anvilmq-0", **metadata},
        "spec": {"nodeName": "n1", "containers": [injected_sidecar, broker]},
        "status": {
            "phase": "Running",
            "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": BEFORE}],
        },
    }
    cluster = {
        "brokers.anvilmq.io/default": {"metadata": {"namespace": "shop"}},
        "pods": {"items": [pod]},
    }
    kubectl = SimpleNamespace(
        get=lambda name, *_, **__: cluster.get(name, {}), can=lambda *_: False
    )
    print_status(SimpleNamespace(terminal=Terminal()), kubectl)
    assert f"anvilmq-0: {state}, 0 restarts, image broker, node n1" in capsys.readouterr().out
