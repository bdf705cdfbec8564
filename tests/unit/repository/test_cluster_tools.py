"""The build context of the images, and selection of the container engine."""

import os
import sys
import tomllib
from contextlib import nullcontext

import pytest

from tools.cluster import __main__ as cli
from tools.cluster import engine, images, lifecycle, settings
from tools.cluster.commands import CommandError
from tools.cluster.offline import OfflineEngine


def test_build_context_contains_every_package_in_the_wheel(tmp_path):
    images.copy_context(tmp_path)
    project = tomllib.loads((tmp_path / "pyproject.toml").read_text())
    needed = [
        project["project"]["readme"],
        *project["tool"]["hatch"]["build"]["targets"]["wheel"]["packages"],
    ]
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


@pytest.mark.parametrize("directory", ["broker", "operator", "worker"])
def test_separate_image_compiles_the_standard_library_like_the_main_image(directory):
    main, separate = (
        (settings.ROOT / "images" / name / "Dockerfile").read_text().split("\nFROM ")[-1]
        for name in (".", directory)
    )
    step = main.partition("\nARG ")[0]
    assert "compileall" in step
    assert separate.startswith(step)


@pytest.mark.parametrize("name", ["docker", "podman", "offline"])
@pytest.mark.parametrize(
    ("caller", "variable", "is_skipped"),
    [
        ("make", "", True),
        ("make", "1", False),
        ("tests", "", False),
        ("tests", "0", True),
        ("release", "0", False),
    ],
)
def test_libsql_is_skipped_with_every_engine(name, caller, variable, is_skipped, monkeypatch):
    def stop_at_build(*command, **_):
        raise CommandError(" ".join(command))

    monkeypatch.setattr(
        os, "environ", os.environ | {"CLUSTER_LIBSQL": variable, "CLUSTER_BUILD_FLAGS": ""}
    )
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    selected = OfflineEngine() if name == "offline" else engine.Engine(name)
    monkeypatch.setattr(selected, "base_image", lambda: "python")
    monkeypatch.setattr(engine, "run_with_steps", stop_at_build)
    monkeypatch.setattr(lifecycle, "is_running", lambda _: False)
    monkeypatch.setattr(lifecycle, "locked", lambda: nullcontext(selected))
    monkeypatch.setattr("signal.signal", lambda *_: None)
    monkeypatch.setattr(sys, "argv", ["cluster", "up"])
    callers = {
        "make": cli.main,
        "tests": lambda: lifecycle.up(selected),
        "release": lambda: images.export(selected),
    }
    with pytest.raises(CommandError, match="images/Dockerfile") as raised:
        callers[caller]()
    assert ("--build-arg=LIBSQL_LIBRARY=" in str(raised.value).split()) == is_skipped


def test_invalid_libsql_setting_is_rejected(monkeypatch):
    monkeypatch.setenv("CLUSTER_LIBSQL", "no")
    with pytest.raises(SystemExit, match="CLUSTER_LIBSQL must be 0 or 1, got 'no'"):
        settings.compiles_libsql()


@pytest.mark.parametrize("name", ["docker", "podman", "offline"])
@pytest.mark.parametrize(("variable", "workers"), [("", 0), ("2", 2)])
def test_workers_use_the_control_planes_image_and_share_its_volumes(
    name, variable, workers, monkeypatch
):
    monkeypatch.setenv("CLUSTER_WORKERS", variable)
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    nodes = (OfflineEngine() if name == "offline" else engine.Engine(name)).cluster_config()[
        "nodes"
    ]
    assert [node["role"] for node in nodes] == ["control-plane"] + ["worker"] * workers
    assert len({node["image"] for node in nodes}) == 1
    for node in nodes:
        paths = [mount["containerPath"] for mount in node["extraMounts"]]
        assert paths.count("/var/e2e-volumes") == min(workers, 1)
        assert ("/audit" in paths) == (node is nodes[0])


def test_running_cluster_with_another_number_of_workers_is_refused(monkeypatch, tmp_path):
    (tmp_path / "created").write_text("2")
    monkeypatch.setattr(lifecycle, "_CREATED", tmp_path / "created")
    monkeypatch.setattr(lifecycle, "is_running", lambda _: True)
    monkeypatch.delenv("CLUSTER_WORKERS", raising=False)
    with pytest.raises(
        CommandError, match="has 2 worker nodes instead of 0; set CLUSTER_WORKERS=2"
    ):
        lifecycle.up(engine.Engine("docker"))
    monkeypatch.setenv("CLUSTER_WORKERS", "two")
    with pytest.raises(SystemExit, match="CLUSTER_WORKERS must be a number such as 2, got 'two'"):
        settings.workers()


def test_subprocesses_do_not_inherit_access_to_the_users_cluster(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "/home/user/production")
    monkeypatch.setenv("HELM_KUBECONTEXT", "production")
    assert settings.environment()["KUBECONFIG"] == str(settings.KUBECONFIG)
    assert "HELM_KUBECONTEXT" not in settings.environment()
