"""Both `lint` commands warn of a FlowRun whose recreate policy would have no effect."""

import json

import pytest

from tests.support.manifests import resource

pytestmark = pytest.mark.parametrize("command", ["schedule lint", "flow template lint"])

KEY = "anvilmq.io/recreate-policy"
POOL = resource("WorkerPool", "senders", queues=["mail"], image="shop:1", app="shop:app")
MISSPELLED = f"has no effect; use the annotation {KEY}"


def lint(shell, command, section, entries):
    run = resource("FlowRun", "refund", templateRef={"name": "refund"})
    run["metadata"][section] = entries
    return shell.run(f"{command} --strict -", stdin=json.dumps([run, POOL]))


@pytest.mark.parametrize(
    ("section", "key", "value", "problem"),
    [
        ("annotations", KEY, "Keep", "must be KeepOutcome or RunAgain, got 'Keep'"),
        ("annotations", KEY, True, "must be KeepOutcome or RunAgain, got True"),
        ("annotations", "anvilmq.io/recreatePolicy", "KeepOutcome", MISSPELLED),
        ("annotations", "anvilmq.io/recreation-policy", "KeepOutcome", MISSPELLED),
        ("annotations", "anvilmq.io/recreatePolicy", "Keep", MISSPELLED),
        ("annotations", "anvil.io/recreate-policy", "KeepOutcome", MISSPELLED),
        ("annotations", "anvilmq.com/recreate-policy", "KeepOutcome", MISSPELLED),
        ("annotations", "recreate-policy", "KeepOutcome", MISSPELLED),
        ("labels", KEY, "KeepOutcome", MISSPELLED),
    ],
)
def test_mistake_gets_a_warning(shell, command, section, key, value, problem):
    result = lint(shell, command, section, {key: value})
    assert f"stdin (1): refund: warning: metadata.{section}[{key}]: {problem}" in result.lines
    assert result.code == 1


@pytest.mark.parametrize(
    "annotations",
    [
        {KEY: "KeepOutcome"},
        {KEY: "RunAgain"},
        {KEY: ""},
        {"anvilmq.io/reconcile": "paused"},
        {"example.com/recreate-policy": "Never", "helm.sh/resource-policy": "keep"},
        None,
    ],
)
def test_valid_policy_and_other_annotations_get_no_warning(shell, command, annotations):
    assert lint(shell, command, "annotations", annotations).code == 0


@pytest.mark.parametrize("key", ["release-policy", "recreate-policy", "anvil.dev/release-policy"])
def test_similar_label_with_an_unrelated_value_gets_no_warning(shell, command, key):
    assert lint(shell, command, "labels", {key: "canary"}).code == 0
