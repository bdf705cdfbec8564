"""Both `lint` commands warn of the mistakes in a WorkerPool."""

import json

import pytest

from tests.support.manifests import container, env, resource

pytestmark = pytest.mark.parametrize("command", ["schedule lint", "flow template lint"])


def pool(value, **fields):
    pod = {"spec": {"containers": [container(env=env(DAY=value))]}}
    handlers = [{"name": "load", "pod": pod}]
    return json.dumps(resource("WorkerPool", "batch", queues=["a"], handlers=handlers, **fields))


def test_correct_pool_is_ok(shell, command):
    result = shell.run(f"{command} --strict -", stdin=pool("$(data.day)"))
    assert result == (0, "stdin: batch: ok\n", "")


@pytest.mark.parametrize(
    ("manifest", "warning"),
    [
        (pool("$(param.day)"), "spec.handlers[0].pod.spec.containers[main].env[DAY].value: "),
        (pool("today", concurency=2), "spec.concurency: unknown field"),
    ],
)
def test_mistake_fails_only_with_strict(shell, command, manifest, warning):
    result = shell.run(f"{command} -", stdin=manifest)
    assert result.code == 0
    assert result.out.startswith(f"stdin: batch: warning: {warning}")
    assert shell.run(f"{command} --strict -", stdin=manifest).code == 1


def test_pool_without_a_name_gets_a_warning(shell, command):
    manifest = json.loads(pool("today")) | {"metadata": None}
    result = shell.run(f"{command} -", stdin=json.dumps(manifest))
    assert "metadata.name: is required" in result.out


def test_reference_that_would_stay_as_text_is_an_error(shell, command):
    result = shell.run(f"{command} -", stdin=pool("$(params.day)"))
    assert result.code == 1
    assert "env[DAY].value: $(params.day) stays as text" in result.err
