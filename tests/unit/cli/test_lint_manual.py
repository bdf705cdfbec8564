"""The manifests of the manual and the examples pass `lint --strict`."""

import json

import pytest

from tests.support import manual_manifests

MANIFESTS = manual_manifests.by_file()


def test_manifests_are_collected():
    assert {"README.md", "docs/howto/pipelines.md", "examples/pipelines/files.yaml"} <= set(
        MANIFESTS
    )


def with_unique_names(manifests):
    """Rename the later uses of a name, which `lint` refuses. `after` can name the first."""
    names = set()
    for index, manifest in enumerate(manifests):
        name = manifest["metadata"]["name"]
        yield manifest | {"metadata": {"name": f"{name}-{index}" if name in names else name}}
        names.add(name)


@pytest.mark.parametrize(
    ("kind", "command"), [("FlowTemplate", "flow template lint"), ("JobScheduler", "schedule lint")]
)
def test_manifests_pass_strict_lint(shell, kind, command):
    manifests = [one for listed in MANIFESTS.values() for one in listed if one["kind"] == kind]
    if kind == "JobScheduler":
        manifests = list(with_unique_names(manifests))
    result = shell.run(f"{command} --strict -", stdin=json.dumps(manifests))
    assert [line for line in result.lines if not line.endswith(": ok")] == []
    assert (result.code, result.err_without_times, len(result.lines)) == (0, "", len(manifests))
