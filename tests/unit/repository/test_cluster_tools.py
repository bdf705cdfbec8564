"""Dependency pinning for the images, and selection of the container engine."""

import os

import pytest

from tools.cluster import build_context, settings
from tools.cluster.commands import CommandError

LOCK = """\
kopf==1.45.2 \\
    --hash=sha256:aa \\
    --hash=sha256:bb
    # via anvilmq
colorama==0.4.6 ; sys_platform == 'win32' \\
    --hash=sha256:cc
    # via typer
"""


def test_requirements_get_hashes_from_the_lock_and_lose_their_markers():
    assert build_context.add_hashes("colorama==0.4.6 ; sys_platform == 'win32'\nkopf==1.45.2\n", LOCK) == (
        "colorama==0.4.6 \\\n    --hash=sha256:cc\nkopf==1.45.2 \\\n    --hash=sha256:aa \\\n    --hash=sha256:bb\n"
    )


def test_version_missing_from_the_lock_is_rejected():
    with pytest.raises(CommandError, match=r"kopf==1\.45\.3; run `make lock`"):
        build_context.add_hashes("kopf==1.45.3\n", LOCK)


def test_every_locked_requirement_has_hashes():
    lock = (settings.ROOT / "requirements.lock").read_text()
    pins = {line.split()[0] for line in lock.splitlines() if "==" in line and not line.startswith((" ", "#"))}
    assert set(build_context.locked_hashes(lock)) == pins


@pytest.mark.parametrize(
    ("files", "uid", "override", "expected"),
    [
        ("docker docker.sock podman apt-get", 0, "", "docker"),
        ("docker podman apt-get", 1000, "", "podman"),
        ("docker apt-get", 1000, "", "docker"),
        ("docker podman apt-get", 0, "", "offline"),
        ("podman", 0, "", "podman"),
        ("podman apt-get", 0, "podman", "podman"),
    ],
)
def test_engine_selection(files, uid, override, expected, tmp_path, monkeypatch):
    for name in files.split():
        (tmp_path / name).touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CLUSTER_ENGINE", override)
    monkeypatch.delenv("DOCKER_HOST", raising=False)
    monkeypatch.setattr(settings, "DOCKER_SOCKET", tmp_path / "docker.sock")
    monkeypatch.setattr(os, "geteuid", lambda: uid)
    assert settings.engine_name() == expected


def test_unknown_engine_is_rejected(monkeypatch):
    monkeypatch.setenv("CLUSTER_ENGINE", "dokcer")
    with pytest.raises(SystemExit, match="CLUSTER_ENGINE must be docker, podman or offline"):
        settings.engine_name()


def test_subprocesses_do_not_inherit_access_to_the_users_cluster(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "/home/user/production")
    monkeypatch.setenv("HELM_KUBECONTEXT", "production")
    assert settings.environment()["KUBECONFIG"] == str(settings.KUBECONFIG)
    assert "HELM_KUBECONTEXT" not in settings.environment()
