"""Backups and notices through a forward proxy on the loopback interface."""

import asyncio
import os
from contextlib import closing

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from yarl import URL

from anvilmq_broker.backup.locations.s3 import S3Location
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_monitoring.notices.delivery import Receiver
from anvilmq_operator import model, proxies
from anvilmq_operator.clients import receivers
from anvilmq_operator.render.names import Names
from anvilmq_operator.render.restore import restore_pod
from tests.unit.operator_.rendering import rendered

OUTSIDE = "127.0.0.2"
"""The proxy forwards requests for this address to the local server."""


@pytest.fixture
async def server():
    async def respond(_):
        return web.Response(text="<ListBucketResult><Name>backups</Name></ListBucketResult>")

    async with RawTestServer(respond) as server:
        yield server


@pytest.fixture
async def proxy(server):
    async def forward(request):
        proxy.hosts.append(request.url.host)
        url = server.make_url(request.path)
        async with aiohttp.request(request.method, url, data=await request.read()) as response:
            return web.Response(status=response.status, body=await response.read())

    async with RawTestServer(forward) as proxy:
        proxy.hosts = []
        proxy.address = f"http://127.0.0.1:{proxy.port}"
        yield proxy


def variables(pod):
    (container,) = pod["spec"]["containers"]
    return {item["name"]: item["value"] for item in container["env"] if "value" in item}


def list_files():
    location = S3Location("s3://backups/shop")
    with closing(location._client):
        return location.file_names()


@pytest.mark.parametrize(("host", "forwarded"), [(OUTSIDE, [OUTSIDE]), ("127.0.0.1", [])])
async def test_backups_use_the_proxy_only_outside_the_cluster(
    server, proxy, monkeypatch, host, forwarded
):
    s3 = {"url": "s3://backups", "endpoint": f"http://{host}:{server.port}", "proxy": proxy.address}
    pod = rendered({}, {"backup": {"s3": s3}})[-1]["spec"]["template"]
    isolation = {
        "AWS_ACCESS_KEY_ID": "test",
        "AWS_SECRET_ACCESS_KEY": "test",
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_MAX_ATTEMPTS": "1",
    }
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in (variables(pod) | isolation).items():
        monkeypatch.setenv(name, value)
    assert await asyncio.to_thread(list_files) == []
    assert proxy.hosts == forwarded


@pytest.mark.parametrize(("host", "forwarded"), [(OUTSIDE, [OUTSIDE]), ("127.0.0.1", [])])
async def test_notices_use_the_proxy_only_outside_the_cluster(
    harness, server, proxy, host, forwarded
):
    sender = receivers.Sender(harness.clock, interval_s=60, proxy=proxy.address)
    await sender.post(Receiver(URL(f"http://{host}:{server.port}"), "", Format.TEXT), {})
    assert proxy.hosts == forwarded


def test_restore_pod_has_the_proxy_and_every_exemption():
    s3 = {"url": "s3://backups", "endpoint": "http://minio:9000", "proxy": "http://proxy.test:3128"}
    fields = {"backup": {"s3": s3}, "env": [{"name": "NO_PROXY", "value": ".internal"}]}
    defaults = model.BrokerDefaults()
    broker = model.effective(model.broker_spec(fields, defaults, "shop"), defaults, "broker:1", "")
    settings = variables(restore_pod(Names("shop", "uid"), broker, "r1", "a.db", hold=False))
    assert settings["HTTPS_PROXY"] == "http://proxy.test:3128"
    assert settings["NO_PROXY"] == "localhost,127.0.0.1,::1,.svc,.cluster.local,minio,.internal"


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("chat", True),
        ("chat.tools.svc", True),
        ("chat.tools.svc.cluster.local.", True),
        ("chat.svc.example.com", False),
        ("2001:db8::1", False),
    ],
)
def test_services_are_in_the_cluster(host, expected):
    assert proxies.is_in_cluster(host) == expected
