"""Differences between clusters: certificates, IP families, credentials and Python versions."""

import json
import socket
import ssl
import sys

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from anvilmq._worker import probes as worker_probes
from anvilmq_broker.app import settings as broker_settings
from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator.app import deep_json, probes, runtime
from anvilmq_operator.app.scope import Gaps
from anvilmq_operator.clients.kube import Kube
from anvilmq_operator.errors import KubeError
from anvilmq_operator.settings import Access
from anvilmq_operator.telemetry import Telemetry
from tests.support.certificates import self_signed
from tests.unit.operator_.reading_settings import read


@pytest.mark.parametrize("fault", [None, "host name", "CA"])
async def test_both_clients_verify_certificates_without_strict_mode(tmp_path, fault):
    pair = self_signed("cluster", "other" if fault == "host name" else "localhost")
    (tmp_path / "server.pem").write_bytes(pair.key + pair.certificate)
    (tmp_path / "ca.crt").write_bytes(
        (self_signed("other", "localhost") if fault == "CA" else pair).certificate
    )
    (tmp_path / "token").write_text("token")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(tmp_path / "server.pem")

    async def respond(_):
        return web.json_response({"resources": [{"kind": "Broker"}]})

    server = RawTestServer(respond)
    await server.start_server(ssl=tls)
    access = Access(f"https://localhost:{server.port}", tmp_path / "token", tmp_path / "ca.crt")
    kube = Kube(access, Telemetry())
    async with server, (await runtime._Login(access)._login()).aiohttp_session as session:
        if fault:
            with pytest.raises(KubeError, match="CERTIFICATE_VERIFY_FAILED"):
                await kube.served_kinds()
            with pytest.raises(aiohttp.ClientConnectorCertificateError):
                await session.get(access.server)
        else:
            assert await kube.served_kinds() == {"Broker"}
            assert (await session.head(access.server)).ok
        for context in (
            session.connector._ssl,
            kube._connection._tls(),
        ):
            assert not context.verify_flags & ssl.VERIFY_X509_STRICT
        await kube.close()


@pytest.mark.parametrize("text", ["", "[", "text", "contexts: []"])
def test_invalid_kubeconfig_is_a_settings_error(tmp_path, text):
    (tmp_path / "config").write_text(text)
    with pytest.raises(SettingsInvalid, match="--kubeconfig"):
        Kube(read(f"--kubeconfig={tmp_path}/config").access, Telemetry())


def test_operator_waits_without_a_required_crd_or_any_namespace():
    settings = read("--watch-namespace=shop")
    assert Gaps(kinds=frozenset({"Broker"})).narrow(settings) is None
    assert Gaps(namespaces=frozenset({"shop"})).narrow(settings) is None


@pytest.mark.parametrize("has_ipv6", [True, False])
def test_wildcard_addresses_use_ipv6_only_where_it_is_available(monkeypatch, has_ipv6):
    monkeypatch.setattr(socket, "has_dualstack_ipv6", lambda: has_ipv6)
    host = probes._host_to_bind("::")
    assert (host == "::") == has_ipv6
    assert broker_settings._parse_address("[::]:1").host == host
    assert worker_probes._split(":1") == (host, 1)


def test_json_beyond_the_c_scanners_depth_limit_is_decoded(monkeypatch, request):
    def overflow(*_):
        raise RecursionError

    limit = sys.getrecursionlimit()
    request.addfinalizer(lambda: sys.setrecursionlimit(limit))
    monkeypatch.setattr(json, "_default_decoder", None)
    deep_json.install()
    # The C scanner's own limit depends on the size of the stack.
    json._default_decoder.scan_once = overflow
    assert len(json.loads("[" * 10_002 + "]" * 10_002)) == 1
