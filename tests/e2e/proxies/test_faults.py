"""Behind real proxies with their default settings, no add fails, no job repeats and no worker
stops.
"""

import asyncio

import pytest

from tests.e2e.proxies.deployment import Deployment
from tests.support.waiting import until
from tools.cluster.settings import ROOT

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]

KINDS = ["nginx", "haproxy-tcp", "haproxy-http", "traefik"]
GUIDE = ROOT / "docs/howto/run-the-broker.md"


async def until_logged(deployment, text):
    await until(lambda: all(text in service.log() for service in deployment.services))


@pytest.mark.parametrize("kind", KINDS)
async def test_broker_restart(tmp_path, kind):
    async with Deployment(tmp_path, kind) as deployment:
        await asyncio.to_thread(deployment.broker.stop)
        await asyncio.to_thread(deployment.broker.start)
        await deployment.outlast_leases()
        await deployment.check()


@pytest.mark.parametrize("kind", KINDS)
async def test_proxy_restart(tmp_path, kind):
    async with Deployment(tmp_path, kind) as deployment:
        await deployment.proxy.kill()
        await asyncio.sleep(2)
        await deployment.proxy.start()
        await deployment.outlast_leases()
        await deployment.check()


async def test_missing_route(tmp_path):
    async with Deployment(tmp_path, "traefik") as deployment:
        await deployment.proxy.kill()
        deployment.proxy.set_traefik_route(exists=False)
        await deployment.proxy.start()
        await until_logged(deployment, "no route")
        deployment.proxy.set_traefik_route(exists=True)
        await deployment.outlast_leases()
        await deployment.check()


@pytest.mark.parametrize("kind", KINDS)
async def test_silent_drop_before_the_proxy(tmp_path, kind):
    async with Deployment(tmp_path, kind) as deployment:
        deployment.client_link.drop_silently()
        await deployment.outlast_leases()
        await deployment.check()


@pytest.mark.parametrize("kind", ["nginx", "haproxy-tcp", "traefik"])
async def test_silent_drop_behind_the_proxy(tmp_path, kind):
    """Traefik needs the guide's settings, and HAProxy needs its default mode."""
    timeouts = {"readIdleTimeout": "5s", "pingTimeout": "5s"}
    for name, value in timeouts.items():
        assert f"{name}: {value}" in GUIDE.read_text()
    async with Deployment(tmp_path, kind, timeouts) as deployment:
        deployment.broker_link.drop_silently()
        await deployment.outlast_leases()
        await deployment.check()


@pytest.mark.parametrize(
    ("kind", "setting"), [("traefik", "readIdleTimeout"), ("haproxy-http", "mode tcp")]
)
async def test_log_names_the_setting_if_the_proxy_keeps_a_dead_connection(tmp_path, kind, setting):
    async with Deployment(tmp_path, kind) as deployment:
        deployment.broker_link.drop_silently()
        await until_logged(deployment, setting)


async def test_log_names_the_setting_if_traefik_cuts_a_stream(tmp_path):
    async with Deployment(tmp_path, "traefik") as deployment:
        await until_logged(deployment, "readTimeout")
        await deployment.check()


@pytest.mark.parametrize("kind", KINDS)
async def test_backlog_with_large_results(tmp_path, kind):
    async with Deployment(tmp_path, kind) as deployment:
        for service in deployment.services:
            await deployment.app.add_bulk(
                [deployment.app.ref(service.queue, "run").spec("large")] * 100
            )
        await deployment.check()
        if kind == "nginx":
            await until_logged(deployment, "client_max_body_size 0")
