"""Finding a container engine. Every socket and program here is created in a temporary directory."""

import contextlib
import errno
import http.server
import json
import os
import socket
import socketserver
import sys
import tempfile
import threading
from pathlib import Path
from types import SimpleNamespace

import pytest

from anvilmq_local.engine import connection, settings
from anvilmq_local.engine.connection import EngineError


@pytest.fixture
def directory(monkeypatch):
    """A directory that has the default sockets, the only programs, and Docker's settings."""
    with tempfile.TemporaryDirectory() as name:  # A socket's path must be short.
        path = Path(name)
        monkeypatch.setattr(
            settings, "default_sockets", lambda: [path / "docker.sock", path / "podman.sock"]
        )
        monkeypatch.setenv("PATH", name)
        monkeypatch.setenv("DOCKER_CONFIG", name)
        monkeypatch.setenv("DOCKER_CONTEXT", "default")
        monkeypatch.delenv("DOCKER_HOST", raising=False)
        yield path


@contextlib.contextmanager
def serving(path, component="Engine", api_version="1.45"):
    """Serve the engine's version at a socket."""
    body = json.dumps(
        {"Version": "1", "ApiVersion": api_version, "Components": [{"Name": component}]}
    ).encode()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    with socketserver.UnixStreamServer(str(path), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


def leave_dead_socket(path):
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))


def install_podman(directory, script):
    program = directory / "podman"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)


def deny_access(monkeypatch, path):
    """Make connections to a socket fail as they do for an ordinary user. Root ignores a file's
    mode.
    """
    leave_dead_socket(path)
    connect = socket.socket.connect

    def connect_unless_denied(self, address):
        if address == str(path):
            raise PermissionError(errno.EACCES, "Permission denied")
        connect(self, address)

    monkeypatch.setattr(socket.socket, "connect", connect_unless_denied)


async def find_engine(requested=None):
    async with connection.connect(requested) as engine:
        return engine


async def test_dead_docker_socket_is_skipped(directory):
    leave_dead_socket(directory / "docker.sock")
    with serving(directory / "podman.sock", "Podman Engine"):
        assert (await find_engine()).name == "Podman 1"


async def test_inaccessible_docker_socket_is_skipped(directory, monkeypatch):
    deny_access(monkeypatch, directory / "docker.sock")
    with serving(directory / "podman.sock", "Podman Engine"):
        assert (await find_engine()).name == "Podman 1"


async def test_chosen_engine_is_never_replaced_by_another(directory, monkeypatch):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{directory}/chosen.sock")
    with (
        serving(directory / "docker.sock"),
        pytest.raises(EngineError, match="which DOCKER_HOST selects"),
    ):
        await find_engine()


async def test_user_outside_the_group_of_the_socket_is_advised_to_join_it(directory, monkeypatch):
    deny_access(monkeypatch, directory / "docker.sock")
    if os.geteuid() == 0:
        os.chown(directory / "docker.sock", -1, 999)
    monkeypatch.setattr(connection.grp, "getgrgid", lambda _: SimpleNamespace(gr_name="docker"))
    with pytest.raises(
        EngineError, match=r"docker.sock.*\(Permission denied\); .*usermod -aG docker"
    ):
        await find_engine()


async def test_own_podman_service_is_used_only_once_it_listens(directory, monkeypatch):
    """The socket's file exists, but the server listens only after one connection has failed."""
    monkeypatch.setattr(connection, "sys", SimpleNamespace(platform="linux"))
    monkeypatch.setenv("PATH", f"{directory}:{os.defpath}")
    path = directory / "service.sock"
    leave_dead_socket(path)
    install_podman(directory, f'ln -s {path} "${{4#unix://}}"; exec sleep 600')
    connect = socket.socket.connect

    def connect_or_start_server(self, address):
        try:
            connect(self, address)
        except ConnectionRefusedError:
            path.unlink()
            servers.enter_context(serving(path, "Podman Engine"))
            raise

    monkeypatch.setattr(socket.socket, "connect", connect_or_start_server)
    with contextlib.ExitStack() as servers:
        assert (await find_engine()).identity == "podman"


async def test_podman_on_macos_is_asked_for_the_socket_of_its_machine(directory, monkeypatch):
    monkeypatch.setattr(connection, "sys", SimpleNamespace(platform="darwin"))
    install_podman(directory, f'test "$1 $2" = "machine inspect" && echo {directory}/machine.sock')
    with pytest.raises(EngineError, match="run `podman machine start`"):
        await find_engine()
    with serving(directory / "machine.sock", "Podman Engine"):
        assert (await find_engine()).address == f"unix://{directory}/machine.sock"


async def test_problems_of_both_engines_are_reported(directory, monkeypatch):
    monkeypatch.setattr(connection, "sys", SimpleNamespace(platform="darwin"))
    leave_dead_socket(directory / "docker.sock")
    install_podman(directory, "echo 'Error: VM does not exist' >&2; exit 125")
    with pytest.raises(
        EngineError, match=r"docker.sock.*\n.*VM does not exist.*podman machine init"
    ):
        await find_engine()


async def test_ssh_address_names_the_missing_extra(directory, monkeypatch):
    monkeypatch.setitem(sys.modules, "paramiko", None)
    with pytest.raises(EngineError, match=r"pip install 'docker\[ssh\]'"):
        await find_engine("ssh://engine.invalid")


@pytest.mark.parametrize(
    ("component", "api_version", "expected"),
    [("Engine", "1.44", False), ("Engine", "1.45", True), ("Podman Engine", "1.45", False)],
)
async def test_only_docker_26_or_newer_mounts_sub_paths(
    directory, component, api_version, expected
):
    with serving(directory / "docker.sock", component, api_version):
        assert (await find_engine()).mounts_sub_paths is expected
