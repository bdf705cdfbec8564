"""The build context of the images, and selection of the container engine."""

import os
import tomllib

import pytest

from tools.cluster import images, settings


def test_build_context_contains_every_package_in_the_wheel(tmp_path):
    images.copy_context(tmp_path)
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())
    needed = [project["project"]["readme"], *project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"]]
    assert [path for path in needed if not (tmp_path / path).exists()] == []


@pytest.mark.parametrize(
    ("files", "uid", "override", "expected"),
    [
        ("docker docker.sock podman apt-get", 0, "", "docker"),
        ("docker podman apt-get", 1000, "", "podman"),
        ("docker apt-get", 1000, "", "docker"),
        ("docker podman apt-get", 0, "", "offline"),
        ("podman apt-get cgroup.controllers", 0, "", "podman"),
        ("apt-get cgroup.controllers", 0, "", "docker"),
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
    monkeypatch.setattr(settings, "CGROUP_V2", tmp_path / "cgroup.controllers")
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
