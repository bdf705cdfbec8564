"""The checks, progress messages and port relay of `make demo`, and the Makefile's portability."""

import os
import re
import shutil
import socket
import subprocess
import sys
import time

import pytest

from tools.cluster import commands, lifecycle, packages, relay, settings
from tools.cluster.commands import CommandError
from tools.cluster.engine import Engine


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Empty the PATH, and return a function that adds a program that logs its calls in `calls`."""
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("CLUSTER_ENGINE", "docker")
    monkeypatch.setattr(settings, "CACHE", tmp_path / "cache")
    monkeypatch.setattr(settings, "PROGRAMS", tmp_path / "cache" / "programs")
    monkeypatch.setattr(settings, "CGROUP_V2", tmp_path / "cgroup.controllers")

    def add(name, script=""):
        (tmp_path / name).write_text(f'#!/bin/sh\necho {name} "$@" >> {tmp_path}/calls\n{script}\n')
        (tmp_path / name).chmod(0o755)

    return add


def test_every_missing_prerequisite_is_reported_at_once(install):
    install("docker", "exit 1")
    install("kubectl")
    with (
        pytest.raises(CommandError, match=r"(?s)docker is not running.*install kind, helm, or"),
        lifecycle.locked(),
    ):
        pass


def test_clients_on_the_path_are_used_where_conda_forge_has_none(install, tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "PROGRAMS", tmp_path / "programs")
    install("micromamba", "exit 1")
    install("kubectl")
    with pytest.raises(CommandError, match=r"install kind, helm$"):
        packages.install_clients()
    install("kind")
    install("helm")
    packages.install_clients()


def test_images_need_no_clients(install, tmp_path, monkeypatch):
    monkeypatch.setattr(settings, "CACHE", tmp_path)
    install("docker")
    with lifecycle.locked(needs_clients=False):
        assert set((tmp_path / "calls").read_text().splitlines()) == {"docker info"}


def test_offline_engine_checks_the_cgroup_version_before_it_installs_anything(
    install, tmp_path, monkeypatch
):
    monkeypatch.setenv("CLUSTER_ENGINE", "offline")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    for name in ("apt-get", "micromamba", "env"):
        install(name)
    settings.CGROUP_V2.touch()
    with (
        pytest.raises(CommandError, match="requires cgroup v1; install Docker or Podman"),
        lifecycle.locked(),
    ):
        pass
    assert not (tmp_path / "calls").exists()


def test_prerequisites_are_checked_without_any_installed_package(install):
    command = [sys.executable, "-S", "-E", "-m", "tools.cluster.prerequisites"]
    result = subprocess.run(command, cwd=settings.ROOT, capture_output=True, text=True)
    assert result.returncode == 1
    assert "docker is not installed; install Docker or Podman" in result.stderr


@pytest.mark.parametrize(
    ("version", "program"), [("Podman Engine", "podman"), ("Docker Engine", "docker")]
)
def test_podman_behind_the_docker_command_is_detected(version, program, install):
    install("docker", f"echo Client: {version}")
    install("podman")
    assert lifecycle.select_engine().program == program


@pytest.mark.parametrize(
    "prefix", ["[1/2] STEP 5/8: ", "STEP 5/8: ", "Step 5/8 : ", "#9 [build 5/8] "]
)
def test_build_reports_its_slow_steps_and_keeps_the_rest_for_the_error(prefix, install, capsys):
    install("docker", f"echo '{prefix}RUN make'; echo 'no space left' >&2; exit 1")
    with pytest.raises(CommandError, match="no space left"):
        Engine("docker").build(".")
    assert re.fullmatch(r"\[ *\d+:\d\d\]   RUN make\n", capsys.readouterr().err)


@pytest.mark.timeout(60)
def test_silent_work_is_reported(monkeypatch, capsys):
    monkeypatch.setattr(commands, "SILENCE_S", 0.01)
    with commands.reporting_activity():
        while "Still working" not in (output := capsys.readouterr().err):
            time.sleep(0.01)
    assert "Still working" in output


def test_relay_uses_a_free_port_and_forwards_both_directions():
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        relay.listen(server.getsockname()[1]) as listener,
    ):
        relay.start(listener, server.getsockname()[1])
        with (
            socket.create_connection(listener.getsockname(), timeout=60) as client,
            server.accept()[0] as accepted,
        ):
            client.sendall(b"?")
            client.shutdown(socket.SHUT_WR)
            assert (accepted.recv(1), accepted.recv(1)) == (b"?", b"")
            accepted.sendall(b"!")
            assert client.recv(1) == b"!"


def test_package_installation_waits_for_the_dpkg_lock(install, tmp_path):
    install("apt-get")
    install("env")
    packages.install_from_debian("runc")
    assert "apt-get install -o DPkg::Lock::Timeout=" in (tmp_path / "calls").read_text()


@pytest.mark.parametrize(("created_in", "code"), [("new name", 0), ("old name", 2)])
def test_environment_of_a_moved_or_copied_checkout_is_rejected(created_in, code, tmp_path):
    checkout = tmp_path / "new name"
    for name in ("Makefile", "tools/suites.mk", "tests/slow.txt"):
        (checkout / name).parent.mkdir(exist_ok=True)
        shutil.copy(settings.ROOT / name, checkout / name)
    (checkout / ".venv").mkdir()
    (checkout / ".venv/.ready").write_text(f"{tmp_path / created_in}\n")
    environment = os.environ | {"MAKEFLAGS": ""}
    result = subprocess.run(
        ["make", "help"], cwd=checkout, env=environment, capture_output=True, text=True
    )
    assert result.returncode == code
    assert ("remedy: rm -r .venv" in result.stderr) == bool(code)


def test_makefile_waits_for_the_dpkg_lock_and_suits_macos():
    makefile = "".join(
        (settings.ROOT / name).read_text() for name in ("Makefile", "tools/suites.mk")
    )
    assert re.findall(r"(?<!remedy: )apt-get install (?!-o DPkg::Lock::Timeout).*", makefile) == []
    newer_than_make_3_81 = (
        r"^\.(ONESHELL|SHELLFLAGS|RECIPEPREFIX)|^\w+ *(!=|::=)|&:|\$\((file|let|intcmp) |^undefine"
    )
    gnu_only = r"sed -i|readlink -f|grep -\w*P|stat -c|date -d|\bnproc\b"
    assert re.search(f"{newer_than_make_3_81}|{gnu_only}", makefile, re.MULTILINE) is None
