"""The Kubernetes client's credentials, proxies and failures, against real HTTPS servers."""

import asyncio
import contextlib
import json
import os
import ssl
import subprocess
import sys

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator.clients import connection
from anvilmq_operator.clients.kube import BULK_LANE, Kube, broker_lane
from anvilmq_operator.clients.proxies import proxy_for
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry
from tests.support.certificates import self_signed
from tests.support.waiting import until

NEVER = "2999-01-01T00:00:00Z"
LONG_AGO = "2000-01-01T00:00:00Z"
PLUGIN = """
import pathlib, sys
directory = pathlib.Path(sys.argv[1])
with (directory / "plugin-runs").open("a") as runs:
    runs.write("run\\n")
print((directory / "credential.json").read_text())
"""


class ApiServer:
    """An HTTPS server that accepts one token. The name of the requested object selects a fault."""

    def __init__(self, directory):
        self.directory = directory
        self.token = "first"
        self.requests = []
        self.unblocked = asyncio.Event()
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.http = RawTestServer(self._respond)
        (directory / "token").write_text(self.token)
        (directory / "ca.crt").write_bytes(self.replace_certificate("first"))

    @property
    def url(self):
        return f"https://127.0.0.1:{self.http.port}"

    def replace_certificate(self, subject):
        """Serve a certificate from a new authority, and return that authority's certificate."""
        pair = self_signed(subject, "127.0.0.1")
        (self.directory / "server.pem").write_bytes(pair.key + pair.certificate)
        self.tls.load_cert_chain(self.directory / "server.pem")
        return pair.certificate

    async def _respond(self, request):
        self.requests.append(request)
        has_token = request.headers.get("Authorization") == f"Bearer {self.token}"
        if not has_token and not request.get_extra_info("peercert"):
            return web.json_response({"reason": "Unauthorized", "message": "no"}, status=401)
        match request.path.rpartition("/")[2]:
            case "disconnect":
                request.transport.abort()
            case "blocked":
                await self.unblocked.wait()
            case "redirect":
                return web.Response(status=307, headers={"Location": "/elsewhere"})
            case "text":
                return web.Response(status=502, text="no upstream")
        response = web.json_response({"received": len(await request.content.read())})
        # Each request then needs a handshake, which verifies the current certificate.
        response.force_close()
        return response


@pytest.fixture(autouse=True)
def _without_proxy_variables(monkeypatch):
    for name in list(os.environ):
        if name.lower().endswith("_proxy"):
            monkeypatch.delenv(name)


@pytest.fixture
async def server(tmp_path):
    server = ApiServer(tmp_path)
    await server.http.start_server(ssl=server.tls)
    yield server
    server.unblocked.set()
    await server.http.close()


@pytest.fixture
async def connect(server, tmp_path):
    """Provide a function that creates a client. It uses a kubeconfig if it is given a user."""
    async with contextlib.AsyncExitStack() as stack:

        def connect(user=None):
            kubeconfig = write_kubeconfig(server, user) if user else ""
            access = Access(server.url, tmp_path / "token", tmp_path / "ca.crt", kubeconfig)
            kube = Kube(access, Telemetry())
            stack.push_async_callback(kube.close)
            return kube

        yield connect


@pytest.fixture
async def proxy(server):
    """Provide the URL of a proxy that leads only to the server, and the requests that it gets."""
    request_lines = []

    async def copy(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(65536):
                writer.write(data)

    async def tunnel(reader, writer):
        head = await reader.readuntil(b"\r\n\r\n")
        request_lines.append(head.decode().splitlines()[0])
        server_reader, server_writer = await asyncio.open_connection("127.0.0.1", server.http.port)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(copy(reader, server_writer), copy(server_reader, writer))

    async with await asyncio.start_server(tunnel, "127.0.0.1", 0) as listener:
        yield f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}", request_lines
        listener.close_clients()


def write_kubeconfig(server, user):
    cluster = {"server": server.url, "certificate-authority": "ca.crt"}
    config = {
        "current-context": "test",
        "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        "clusters": [{"name": "test", "cluster": cluster}],
        "users": [{"name": "test", "user": user}],
    }
    path = server.directory / "kubeconfig"
    path.write_text(json.dumps(config))
    return str(path)


def exec_plugin(directory, **status):
    """Make the plugin print this credential from now on, and return a user that runs it."""
    version = "client.authentication.k8s.io/v1"
    credential = {"apiVersion": version, "kind": "ExecCredential", "status": status}
    (directory / "credential.json").write_text(json.dumps(credential))
    arguments = ["-I", "-c", PLUGIN, str(directory)]
    return {"exec": {"apiVersion": version, "command": sys.executable, "args": arguments}}


async def request(kube, name="example"):
    return await kube.find("Pod", "shop", name)


async def stream(kube):
    async with kube.stream("/log", {}, "*/*", idle_timeout_s=60) as content:
        return json.loads(await content.read())


both_routes = pytest.mark.parametrize("read", [request, stream])


@both_routes
async def test_rotated_token_is_used_at_once(server, connect, tmp_path, read):
    kube = connect()
    assert await read(kube)
    server.token = "second"
    with pytest.raises((KubeError, aiohttp.ClientResponseError), match="401"):
        await read(kube)
    (tmp_path / "token").write_text("second\n")
    assert await read(kube)


@both_routes
@pytest.mark.parametrize("user", [None, {"token": "first"}], ids=["service account", "kubeconfig"])
async def test_rotated_ca_is_used_at_once(server, connect, tmp_path, read, user):
    kube = connect(user)
    assert await read(kube)
    new_ca = server.replace_certificate("second")
    with pytest.raises((KubeError, aiohttp.ClientError), match="CERTIFICATE_VERIFY_FAILED"):
        await read(kube)
    (tmp_path / "ca.crt").write_bytes(new_ca)
    assert await read(kube)


async def test_last_credentials_are_used_while_their_files_are_replaced(connect, tmp_path):
    kube = connect()
    await request(kube)
    (tmp_path / "token").unlink()
    (tmp_path / "ca.crt").write_text("-----BEGIN")
    assert await request(kube)


async def test_missing_ca_is_a_connection_error(connect, tmp_path):
    (tmp_path / "ca.crt").unlink()
    kube = connect()
    with pytest.raises(KubeError, match=r"no response: cannot load the certificates: .*ca\.crt"):
        await request(kube)
    with pytest.raises(aiohttp.ClientError, match="cannot load the certificates"):
        await stream(kube)


@both_routes
async def test_exec_plugin_runs_once_more_when_its_token_expires(server, connect, tmp_path, read):
    kube = connect(exec_plugin(tmp_path, token="expired", expirationTimestamp=LONG_AGO))
    exec_plugin(tmp_path, token=server.token, expirationTimestamp=NEVER)
    assert all(await asyncio.gather(*(read(kube) for _ in range(5))))
    assert (tmp_path / "plugin-runs").read_text().split() == ["run", "run"]


async def test_slow_exec_plugin_does_not_block_the_event_loop(server, connect, tmp_path):
    kube = connect(exec_plugin(tmp_path, token="expired", expirationTimestamp=LONG_AGO))
    exec_plugin(tmp_path, token=server.token, expirationTimestamp=NEVER)
    file = tmp_path / "credential.json"
    credential = file.read_text()
    file.unlink()
    # The plugin waits at this pipe until the test writes to it, which needs the event loop.
    os.mkfifo(file)
    pending = asyncio.create_task(request(kube))
    await until(lambda: (tmp_path / "plugin-runs").read_text().count("run") == 2)
    file.write_text(credential)
    assert await pending


async def test_exec_plugin_can_provide_a_client_certificate(server, connect, tmp_path):
    pair = self_signed("operator", "operator")
    server.tls.verify_mode = ssl.CERT_REQUIRED
    server.tls.load_verify_locations(cadata=pair.certificate.decode())
    user = exec_plugin(
        tmp_path, clientCertificateData=pair.certificate.decode(), clientKeyData=pair.key.decode()
    )
    assert await request(connect(user))
    assert "Authorization" not in server.requests[0].headers


async def test_client_key_of_another_certificate_is_rejected_at_startup(connect, tmp_path):
    certificate_file = tmp_path / "client.crt"
    certificate_file.write_bytes(self_signed("operator", "operator").certificate)
    key_file = tmp_path / "client.key"
    key_file.write_bytes(self_signed("other", "other").key)
    with pytest.raises(SettingsInvalid, match="--kubeconfig: cannot load the certificates"):
        connect({"client-certificate": str(certificate_file), "client-key": str(key_file)})


@pytest.mark.parametrize("variable", ["HTTPS_PROXY", "https_proxy", "ALL_PROXY"])
@pytest.mark.parametrize("user", [None, {"token": "first"}], ids=["service account", "kubeconfig"])
async def test_requests_use_the_proxy(server, connect, proxy, monkeypatch, variable, user):
    url, request_lines = proxy
    monkeypatch.setenv(variable, url)
    assert await request(connect(user))
    assert request_lines == [f"CONNECT 127.0.0.1:{server.http.port} HTTP/1.1"]


async def test_proxy_without_a_scheme_is_an_http_proxy(server, connect, proxy, monkeypatch):
    url, request_lines = proxy
    monkeypatch.setenv("HTTPS_PROXY", url.removeprefix("http://"))
    assert await request(connect())
    assert request_lines == [f"CONNECT 127.0.0.1:{server.http.port} HTTP/1.1"]


@pytest.mark.parametrize("url", ["socks5://127.0.0.1:1", "http://user:secret@127.0.0.1:port"])
async def test_unusable_proxy_is_rejected_at_startup(connect, monkeypatch, url):
    monkeypatch.setenv("HTTPS_PROXY", url)
    with pytest.raises(SettingsInvalid, match="must be a URL such as http://") as caught:
        connect()
    assert "secret" not in str(caught.value)


async def test_password_in_the_address_of_a_kubeconfig_is_ignored(server, connect, monkeypatch):
    monkeypatch.setattr(ApiServer, "url", server.url.replace("://", "://user:secret@"))
    assert await request(connect({"token": "first"}))


async def test_streams_bypass_the_proxy(connect, proxy, monkeypatch):
    url, request_lines = proxy
    monkeypatch.setenv("HTTPS_PROXY", url)
    assert await stream(connect())
    assert request_lines == []


async def test_requests_bypass_the_proxy_for_a_range_in_no_proxy(connect, proxy, monkeypatch):
    url, request_lines = proxy
    monkeypatch.setenv("HTTPS_PROXY", url)
    monkeypatch.setenv("NO_PROXY", ".svc, 127.0.0.0/8")
    assert await request(connect())
    assert request_lines == []


@pytest.mark.parametrize(
    ("url", "no_proxy", "is_direct"),
    [
        ("https://10.96.0.1:443", "", False),
        ("https://10.96.0.1:443", "10.96.0.1", True),
        ("https://10.96.0.1:443", "10.96.0.1:443", True),
        ("https://10.96.0.1:443", "10.97.0.0/16,fd00::/8", False),
        ("https://10.96.0.1:443", "localhost,*", True),
        ("https://[fd00::1]:443", "10.96.0.0/12,fd00::/8", True),
        ("https://api.example.test", ".Example.test", True),
        ("https://api.example.test", "ample.test,10.96.0.0/12", False),
    ],
)
def test_no_proxy_accepts_names_addresses_and_ranges(monkeypatch, url, no_proxy, is_direct):
    monkeypatch.setenv("HTTPS_PROXY", "http://proxy.test:3128")
    monkeypatch.setenv("NO_PROXY", no_proxy)
    assert (proxy_for(url, None) is None) == is_direct


async def test_request_is_not_repeated_after_a_lost_connection(server, connect):
    kube = connect()
    with pytest.raises(KubeError) as failure:
        await kube.delete("Pod", "shop", "disconnect", "uid")
    assert failure.value.code == 0
    assert len(server.requests) == 1
    assert 'code="0",verb="delete"} 1.0' in kube._telemetry.text().decode()


async def test_silent_server_is_a_timeout(connect, monkeypatch):
    assert (connection.TIMEOUT.sock_connect, connection.TIMEOUT.sock_read) == (5, 20)
    monkeypatch.setattr(connection, "TIMEOUT", aiohttp.ClientTimeout(sock_read=0.05))
    with pytest.raises(KubeError, match="no response: Timeout on reading"):
        await request(connect(), "blocked")


@pytest.mark.parametrize(
    ("name", "message"),
    [("redirect", "307 Temporary Redirect: "), ("text", "502 Bad Gateway: no upstream")],
)
async def test_response_without_a_status_object_is_reported_as_it_is(connect, name, message):
    with pytest.raises(KubeError) as failure:
        await request(connect(), name)
    assert str(failure.value) == message


async def test_largest_object_is_sent_whole(connect):
    response = await connect().patch("Pod", "shop", "example", {"a": "x" * 1_500_000})
    assert response == {"received": 1_500_009}


async def test_full_bulk_lane_delays_neither_brokers_nor_streams(server, connect):
    kube = connect()
    async with asyncio.TaskGroup() as tasks:
        for _ in range(BULK_LANE + 1):
            tasks.create_task(request(kube, "blocked"))
        await until(lambda: len(server.requests) >= BULK_LANE)
        with broker_lane():
            assert await request(kube)
        assert await stream(kube)
        assert len(server.requests) == BULK_LANE + 2
        server.unblocked.set()


def test_runner_does_not_import_the_kubernetes_package():
    code = "import sys, anvilmq_operator.runner.pod_runner; print('kubernetes' in sys.modules)"
    assert subprocess.check_output([sys.executable, "-c", code], text=True) == "False\n"
