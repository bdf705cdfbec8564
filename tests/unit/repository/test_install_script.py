"""deploy/install.sh names its target first, and changes nothing if a check fails.

The programs that it calls only record their arguments here. `make release-cluster` runs it on a
real cluster.
"""

import os
import subprocess

import pytest

from tests.unit.repository.tree import ROOT

PROGRAM = """#!/bin/sh
call="${0##*/} $*"
echo "$call" >> "$LOG"
case $call in
*"$FAILING"*) exit 1 ;;
*current-context*) echo "$CONTEXT" ;;
*"get nodes"*) echo "$NODES" ;;
*"get storageclass"*) echo "$CLASSES" ;;
esac
"""
CHANGES = ("docker build", "docker push", "kind load")


@pytest.fixture
def install(tmp_path):
    for name in ("kubectl", "helm", "docker", "kind"):
        (tmp_path / name).write_text(PROGRAM)
        (tmp_path / name).chmod(0o755)
    log = tmp_path / "log"
    log.touch()

    def run(*args, **variables):
        defaults = {
            "CONTEXT": "staging",
            "FAILING": "no call",
            "CLASSES": "standard (default)",
            "TAG": "v1",
        }
        defaults["NODES"] = "arm64 \namd64 PreferNoSchedule\narm64 "
        environment = {"PATH": f"{tmp_path}:{os.defpath}", "LOG": str(log)} | defaults | variables
        command = [ROOT / "deploy/install.sh", *args]
        result = subprocess.run(
            command, env=environment, cwd=tmp_path, capture_output=True, text=True, check=False
        )
        return result, log.read_text().splitlines()

    return run


def test_image_is_pushed_for_each_node_architecture_before_the_chart_is_installed(install):
    result, calls = install("registry.test/team/", "--set", "log.level=debug")
    assert result.returncode == 0, result.stderr
    assert "warning" not in result.stderr, result.stderr
    assert result.stdout.startswith("Installing registry.test/team/anvilmq:v1 in context 'staging'")
    pushes = [call.split()[-1] for call in calls if call.startswith("docker push")]
    assert pushes == ["registry.test/team/anvilmq:v1-amd64", "registry.test/team/anvilmq:v1-arm64"]
    assert calls[-1].startswith("helm upgrade --install")
    assert "brokerImage.repository=registry.test/team/anvilmq,brokerImage.tag=v1" in calls[-1]
    assert "--set log.level=debug" in calls[-1]


@pytest.mark.parametrize(
    "flags",
    [
        "--kube-context=kind-dev --namespace=ops",
        "--kube-context kind-dev -n ops",
        "-nops --kube-context=kind-dev",
    ],
)
def test_every_call_uses_the_context_that_was_printed(install, flags):
    result, calls = install(*flags.split())
    assert "in context 'kind-dev', namespace 'ops'" in result.stdout.splitlines()[0]
    assert all(
        "context kind-dev " in call for call in calls if call.startswith(("kubectl", "helm"))
    )
    assert calls[-2].startswith("kind load")
    assert calls[-2].endswith("--name dev")
    assert "--namespace ops" in calls[-1]


@pytest.mark.parametrize(
    ("args", "failing", "message"),
    [
        ("", "no call", "REGISTRY is required because 'staging' is not a kind cluster"),
        ("team", "no call", "REGISTRY must be a lowercase host"),
        ("registry.test --kube-context", "no call", "--kube-context needs a value"),
        ("registry.test --dry-run", "no call", "--dry-run is not supported"),
        ("registry.test", "current-context", "kubectl has no current context"),
        ("registry.test", "/version", "cannot reach context 'staging'"),
        ("registry.test", "--dry-run", "Helm rejected the installation"),
        ("registry.test", "get nodes", "set ARCHITECTURES"),
    ],
)
def test_failed_check_changes_nothing(install, args, failing, message):
    result, calls = install(*args.split(), FAILING=failing)
    assert result.returncode == 2
    assert message in result.stderr
    assert not [call for call in calls if call.startswith(CHANGES)]
    assert all("--dry-run" in call for call in calls if call.startswith("helm"))


def test_tainted_nodes_do_not_decide_the_architecture(install):
    result, calls = install(
        "registry.test", NODES="arm64 NoSchedule\narm64 PreferNoSchedule NoExecute"
    )
    assert result.returncode == 2
    assert "set ARCHITECTURES" in result.stderr
    assert not [call for call in calls if call.startswith(CHANGES)]
    _, calls = install("registry.test", NODES="arm64 NoSchedule\namd64 ")
    assert [word for call in calls for word in call.split() if "linux/" in word] == ["linux/amd64"]


def test_chart_is_not_installed_after_a_failed_push(install):
    result, calls = install("registry.test", FAILING="docker push")
    assert result.returncode == 2
    assert calls[-1].startswith("docker push")


def test_missing_default_storage_class_is_reported(install):
    result, _ = install("registry.test", CLASSES="fast")
    assert "no default StorageClass" in result.stderr
