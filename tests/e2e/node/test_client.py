"""Runs the TypeScript tests in clients/node/test against real brokers."""

import asyncio
import datetime as dt
import json

import pytest
from opentelemetry.sdk.trace import TracerProvider

from anvilmq import Anvil, Job
from anvilmq.contrib.opentelemetry import OpenTelemetryMiddleware
from tests.e2e.node.commands import CLIENT, PROGRAMS, run
from tests.support.broker_process import BrokerProcess
from tests.support.certificates import self_signed


@pytest.mark.parametrize("suite", sorted(path.stem for path in CLIENT.glob("test/*.test.ts")))
def test_typescript_suite(broker_url, suite):
    assert " fail 0" in run(
        "node", "--test-reporter=spec", f"build/{suite}.js", ANVILMQ_URL=broker_url
    )


@pytest.mark.thorough
def test_call_waits_behind_a_silent_proxy(broker_url):
    assert " fail 0" in run("node", PROGRAMS / "silent-proxy.js", ANVILMQ_URL=broker_url)


async def test_python_and_node_workers_complete_one_flow(broker_url):
    app = Anvil(url=broker_url)

    @app.job(queue="python")
    async def total(job: Job, label: str) -> dict[str, int]:
        return {label: sum(child.result() for child in (await job.children(int)).values())}

    async with app, app.worker():
        output = await asyncio.to_thread(
            run, "node", PROGRAMS / "mixed-flow.js", ANVILMQ_URL=broker_url
        )
    assert json.loads(output) == {"total": {"Σ": 25}}


async def test_trace_continues_through_a_python_worker_and_back(broker_url):
    app = Anvil(broker_url)
    app.add_middleware(
        OpenTelemetryMiddleware(trace_mode="parent", tracer_provider=TracerProvider())
    )

    @app.job(queue="traced")
    async def relay(route: str) -> None:
        await app.ref("replies", "reply").add(route)

    async with app, app.worker():
        output = json.loads(
            await asyncio.to_thread(run, "node", PROGRAMS / "traces.js", ANVILMQ_URL=broker_url)
        )
    assert output["replies"] == dict.fromkeys(
        ["single", "bulk", "parent", "child", "graph", "template"], output["trace"]
    )


def test_fetch_errors_form_one_group_per_cause(broker_url):
    run("node", PROGRAMS / "fetch-errors.js", ANVILMQ_URL=broker_url)
    with Anvil(broker_url) as app:
        groups = app.queue("fetch").error_groups_sync()
    causes = [
        "dropped",
        "garbled",
        "refused",
        "slow-mail",
        "slow-payments",
        "socket-cache",
        "socket-database",
    ]
    assert sorted((group.names, group.failed) for group in groups) == [
        ((cause,), 3) for cause in causes
    ]


def test_expired_certificate(tmp_path):
    valid = (dt.datetime(2020, 1, 1, tzinfo=dt.UTC), dt.datetime(2020, 1, 2, tzinfo=dt.UTC))
    pair = self_signed("server", "localhost", valid=valid)
    certificate, key = tmp_path / "server.crt", tmp_path / "server.key"
    certificate.write_bytes(pair.certificate)
    key.write_bytes(pair.key)
    settings = {"ANVILMQ_TLS_CERT_FILE": str(certificate), "ANVILMQ_TLS_KEY_FILE": str(key)}
    with BrokerProcess(tmp_path, settings=settings) as broker:
        url = broker.url.replace("127.0.0.1", "anvilmqs://localhost")
        output = run(
            "node",
            PROGRAMS / "expired-certificate.js",
            ANVILMQ_URL=url,
            ANVILMQ_CA_FILE=str(certificate),
        )
    assert " fail 0" in output


@pytest.mark.parametrize(("host", "expectation"), [("127.0.0.1", "named"), ("127.0.0.2", "other")])
def test_tls_to_an_ip_address(tmp_path, host, expectation):
    pair = self_signed("server", host, "anvilmq.invalid")
    certificate, key = tmp_path / "server.crt", tmp_path / "server.key"
    certificate.write_bytes(pair.certificate)
    key.write_bytes(pair.key)
    settings = {"ANVILMQ_TLS_CERT_FILE": str(certificate), "ANVILMQ_TLS_KEY_FILE": str(key)}
    with BrokerProcess(tmp_path, settings=settings) as broker:
        output = run(
            "node",
            PROGRAMS / "ip-address.js",
            expectation,
            ANVILMQ_URL=f"anvilmqs://{broker.url}",
            ANVILMQ_CA_FILE=str(certificate),
        )
    assert " fail 0" in output


def test_mutual_tls_and_token_files(tmp_path):
    for name in ("server", "client"):
        pair = self_signed(name, "localhost")
        (tmp_path / f"{name}.crt").write_bytes(pair.certificate)
        (tmp_path / f"{name}.key").write_bytes(pair.key)
    entry = {"name": "node", "token": "t" * 32, "scopes": [{"scope": "produce"}, {"scope": "work"}]}
    (tmp_path / "tokens.json").write_text(json.dumps([entry]))
    (tmp_path / "token").write_text(entry["token"])
    files = {
        "TOKENS": "tokens.json",
        "TLS_CERT": "server.crt",
        "TLS_KEY": "server.key",
        "TLS_CLIENT_CA": "client.crt",
    }
    settings = {f"ANVILMQ_{setting}_FILE": str(tmp_path / name) for setting, name in files.items()}
    with BrokerProcess(tmp_path, settings=settings | {"ANVILMQ_AUTH": "token"}) as broker:
        output = run(
            "node",
            PROGRAMS / "credentials.js",
            cwd=tmp_path,
            ANVILMQ_URL=broker.url.replace("127.0.0.1", "anvilmqs://localhost"),
            ANVILMQ_TOKEN_FILE="token",
            ANVILMQ_CA_FILE="server.crt",
            ANVILMQ_CLIENT_CERT_FILE="client.crt",
            ANVILMQ_CLIENT_KEY_FILE="client.key",
        )
    assert " fail 0" in output
