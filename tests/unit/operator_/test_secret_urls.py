"""An HTTP handler reads its URL from a Secret for each attempt, and its errors hide that URL."""

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from anvilmq import Anvil, errors
from anvilmq_handlers import catch_all
from anvilmq_handlers.request import HttpHandler
from anvilmq_operator import model
from anvilmq_operator.render import pool
from anvilmq_operator.runner import senders
from anvilmq_pods.handlers import MANAGED_POOL, Http
from tests.e2e.grpc.serving import serving
from tests.support.broker_process import free_ports
from tests.unit.operator_.harness import make_scheduler

HTTP = {"urlFrom": {"secretName": "chat"}}


async def test_runner_mounts_the_secret(ready):
    await ready.apply("JobScheduler", make_scheduler(jobTemplate={"http": HTTP}))
    assert ready.reason("JobScheduler", "nightly") == "Applied"
    await ready.converge("WorkerPool", MANAGED_POOL)
    [spec] = [
        body["spec"]["template"]["spec"]
        for key, body in ready.api.objects.items()
        if key[0] == "Deployment"
    ]
    [volume] = [
        one["name"] for one in spec["volumes"] if one.get("secret", {}).get("secretName") == "chat"
    ]
    assert {one["name"]: one["mountPath"] for one in spec["containers"][0]["volumeMounts"]}[
        volume
    ] == pool.headers_directory("chat")


async def test_each_attempt_reads_the_url_and_errors_hide_it(tmp_path, monkeypatch):
    async def respond(request):
        return web.json_response(
            request.path_qs, status=200 if request.path == "/T0PSECRET" else 404
        )

    monkeypatch.setattr(pool, "headers_directory", lambda _: str(tmp_path))
    (site := web.Application()).router.add_post("/{path:.*}", respond)
    sender = senders.create(Anvil(), model.parse(HTTP, Http))
    async with serving() as broker, TestServer(site, host="127.0.0.1") as server:
        monkeypatch.setenv("ANVILMQ_URL", broker.address)
        app = catch_all.create_app(sender.run, ["chat"])

        async def send(url):
            (tmp_path / "url").write_text(url)
            return await (await app.ref("chat", "post").add({}, max_attempts=1)).result(
                timeout="60s"
            )

        async with app, app.worker():
            assert await send(f"http://127.0.0.1:{server.port}/T0PSECRET\n") == "/T0PSECRET"
            for url, cause in (
                (
                    f"http://127.0.0.1:{server.port}/T0PSECRET/old",
                    "POST to a secret URL returned 404",
                ),
                (
                    f"http://127.0.0.1:{server.port}/old?key=T0PSECRET",
                    "POST to a secret URL returned 404",
                ),
                (f"http://127.0.0.1:{free_ports(1)[0]}/T0PSECRET", "POST to a secret URL failed"),
                ("T0PSECRET", "Secret chat must exist, and have an HTTP or HTTPS URL"),
            ):
                with pytest.raises(errors.JobFailed, match=cause) as raised:
                    await send(url)
                assert "T0PSECRET" not in str(raised.value)
                assert "127.0.0.1" not in str(raised.value)
    await sender.close()


@pytest.mark.parametrize(
    ("path", "detail"),
    [("/services/T0PSECRET?key=T0PSECRET", "cannot send to /…?…"), ("/send", "cannot send to …")],
)
async def test_errors_name_only_the_host_of_a_plain_url(monkeypatch, path, detail):
    async def respond(request):
        return web.Response(text=f"cannot send to {request.path_qs}", status=404)

    (site := web.Application()).router.add_post("/{path:.*}", respond)
    async with serving() as broker, TestServer(site, host="127.0.0.1") as server:
        monkeypatch.setenv("ANVILMQ_URL", broker.address)
        host = f"http://127.0.0.1:{server.port}"
        handler = HttpHandler(host + path)
        app = catch_all.create_app(handler.run, ["chat"])
        async with app, app.worker():
            job = await app.ref("chat", "post").add({})
            with pytest.raises(errors.JobFailed) as raised:
                await job.result(timeout="60s")
        await handler.close()
    assert str(raised.value).endswith(f"POST {host} returned 404 Not Found: {detail}")
