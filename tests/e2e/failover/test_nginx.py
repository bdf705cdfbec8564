"""Clients behind nginx, whose default limit on the size of a request applies to a whole gRPC
stream.
"""

import re

import pytest

from anvilmq import Anvil, Job, Worker, errors
from tests.support import nginx
from tests.support.waiting import until
from tools.cluster.settings import ROOT

PAYLOAD, COUNT = "x" * 100_000, 30


@pytest.mark.parametrize("transport", ["grpcio", "grpclib"])
async def test_large_bulk_add_fails_at_once_with_the_remedy(
    broker, tmp_path, monkeypatch, transport
):
    monkeypatch.setenv("ANVILMQ_TRANSPORT", transport)
    async with nginx.grpc_proxy(tmp_path, broker.url) as address, Anvil(address) as app:
        with pytest.raises(errors.BulkStopped, match="client_max_body_size 0"):
            await app.add_bulk([app.ref("refused", "echo").spec(PAYLOAD)] * COUNT, timeout="10m")


async def test_stream_that_the_proxy_resets_logs_the_remedy_and_loses_nothing(
    broker, tmp_path, caplog
):
    async with nginx.grpc_proxy(tmp_path, broker.url) as address, Anvil(address) as app:
        for _ in range(COUNT):
            await app.ref("reset", "echo").add(PAYLOAD)
        assert len(await app.queue("reset").jobs(states=["waiting"])) == COUNT
    assert "client_max_body_size 0" in caplog.text


async def test_no_stream_breaks_with_the_guides_setting(broker, tmp_path, caplog):
    (directive,) = re.findall(
        "`(client_max_body_size.*?)`", (ROOT / "docs/howto/run-the-broker.md").read_text()
    )
    async with nginx.grpc_proxy(tmp_path, broker.url, directive) as address, Anvil(address) as app:

        @app.job(queue="large")
        async def echo(job: Job, args: str) -> str:
            return args

        await app.add_bulk([echo.spec(PAYLOAD)] * COUNT)
        handles = [await echo.add(PAYLOAD) for _ in range(COUNT)]
        async with Worker(app):
            assert [await handle.result(timeout="2m") for handle in handles] == [PAYLOAD] * COUNT
    assert "broken" not in caplog.text


@pytest.mark.parametrize("transport", ["grpcio", "grpclib"])
async def test_404_is_temporary_once_a_broker_has_responded(
    broker, tmp_path, monkeypatch, transport
):
    monkeypatch.setenv("ANVILMQ_TRANSPORT", transport)
    no_route = tmp_path / "no-route"
    directive = f"if (-f {no_route}) {{ return 404; }}"
    async with nginx.grpc_proxy(tmp_path, broker.url, directive) as address:
        async with Anvil(address) as app:
            await app.queue("routed").jobs()
            no_route.touch()

            async def names_the_missing_route():
                with pytest.raises(errors.Unavailable) as raised:
                    await app.ref("routed", "echo").add("", timeout="2s")
                return "no route" in str(raised.value)

            # nginx resets the stream right after its response, and gRPC reports whichever it
            # handles first.
            await until(names_the_missing_route)
        async with Anvil(address) as app:
            with pytest.raises(errors.Unimplemented, match="not an AnvilMQ broker"):
                await app.queue("routed").jobs()
