"""Offline `lint` accepts exactly the definitions that a broker with default limits accepts."""

import json
import random

import pytest

from anvilmq_broker.gateway.status import Failure
from anvilmq_cli.flows import flow_files
from anvilmq_cli.schedules import schedule_files

JOB_FIELDS = {
    "queue": ["mail", "no spaces"],
    "name": ["send", "x" * 129],
    "data": [{"day": "$(run.date)"}, {"n": "$(params.n)"}, "$(params.missing)", "$(", "x" * 2**20],
    "headers": [{"tenant": "a"}, {"X-Tenant": "a"}, {"h": "x" * 9_000}, {"h": "$(params.missing)"}],
    "labels": [
        {"team": "$(run.id)"},
        {"team": "x" * 200},
        {f"l{n}": "v" for n in range(40)},
        {"": "v"},
    ],
    "groupId": ["g", "g" * 300, "a\nb", "$(item)"],
    "customId": ["id-$(run.date)", "c" * 300],
    "idempotencyKey": ["k", "k" * 300],
    "priority": [5, 2**21],
    "delaySeconds": [5, 10**10],
    "maxAttempts": [5, 1_001],
    "attemptTimeoutSeconds": [30, 10**10],
    "backoff": [{"type": "Fixed", "delaySeconds": 1}, {"delaySeconds": 100, "maxDelaySeconds": 1}],
}
SCHEDULES = [
    {"schedule": "0 2 * * *", "timeZone": "Europe/Berlin"},
    {"schedule": "@daily"},
    {"everySeconds": 60, "offsetSeconds": 5},
    {"everySeconds": 60},
    {"everySeconds": 10**10},
    {"schedule": "0 25 * * *"},
    {"schedule": "0 2 * * *", "timeZone": "Mars/Olympus"},
]
PARAMS = [
    [{"name": "n", "type": "Integer", "default": 1}],
    [{"name": "n"}],
    [],
    [{"name": "n"}] * 2,
]


def job(rng):
    changes = rng.sample(sorted(JOB_FIELDS), rng.choice([0, 1, 1, 2]))
    return {"queue": "mail", "name": "send"} | {
        name: rng.choice(JOB_FIELDS[name]) for name in changes
    }


def scheduler(rng):
    params = rng.choice([{}, {"day": "$(run.date)"}, {"day": "$(run.day)"}])
    flow = {"flow": {"templateRef": {"name": "stored"}, "params": params}}
    target = flow if rng.random() < 0.15 else {"jobTemplate": job(rng)}
    return rng.choice(SCHEDULES) | target | {"description": rng.choice(["", "", "", "d" * 5_000])}


def tree(rng):
    depth = rng.choice([1, 2, 2, 2, 10, 11])
    nodes = [
        {"name": f"n{level}", "job": {"queue": "mail", "name": "send"}} for level in range(depth)
    ]
    for level, node in enumerate(nodes[1:]):
        node["parent"] = f"n{level}"
    rng.choice(nodes)["job"] = job(rng)
    return {
        "params": rng.choice(PARAMS),
        "nodes": nodes,
        "description": rng.choice(["", "", "", "d" * 5_000]),
    }


def graph(rng):
    second = rng.choice(
        [{}, {"dependsOn": ["a"]}, {"dependsOn": ["c"]}, {"forEach": [1, 2]}, {"parallelism": 2}]
    )
    steps = [
        {"name": "a", "job": {"queue": "mail", "name": "send"}},
        {"name": "b", "job": job(rng), **second},
    ]
    return {
        "params": rng.choice(PARAMS),
        "steps": steps,
        "description": rng.choice(["", "", "", "d" * 5_000]),
    }


def is_accepted(broker, document):
    try:
        if "nodes" in document or "steps" in document:
            broker.call(
                "UpsertFlowTemplate", template=flow_files.to_template(document), dry_run=True
            )
        else:
            broker.call(
                "UpsertScheduler", scheduler=schedule_files.to_scheduler(document), dry_run=True
            )
    except ValueError, Failure:
        return False
    return True


@pytest.mark.parametrize(
    ("command", "generate"),
    [("schedule", scheduler), ("flow template", tree), ("flow template", graph)],
)
def test_lint_accepts_exactly_what_the_broker_accepts(shell, broker, command, generate):
    stored = {"name": "stored", "parameters": [{"name": "day", "default_json": '""'}]}
    broker.call(
        "UpsertFlowTemplate", template=stored | {"root": {"job": {"queue": "mail", "name": "send"}}}
    )
    rng = random.Random(1)
    documents = [{"name": f"d{number}", **generate(rng)} for number in range(200)]
    report = shell.run(f"{command} lint -o json -", stdin=json.dumps(documents)).json["items"]
    linted = [not (item.get("problem") or item.get("problems")) for item in report]
    accepted = [is_accepted(broker, document) for document in documents]
    assert [
        str(one)[:300]
        for one, ours, theirs in zip(documents, linted, accepted, strict=True)
        if ours != theirs
    ] == []
    assert 25 < sum(accepted) < 175


@pytest.mark.parametrize("command", ["lint", "apply"])
def test_error_in_a_tree_names_the_field_as_it_was_written(shell, command):
    nodes = [
        {"name": "top", "job": {"queue": "mail", "name": "send"}},
        {
            "name": "a.b",
            "parent": "top",
            "job": {"queue": "mail", "name": "send", "groupId": "$(params.missing)"},
        },
    ]
    result = shell.run(
        f"flow template {command} -", stdin=json.dumps({"name": "t", "nodes": nodes})
    )
    assert "nodes[1].job.groupId: " in result.err
