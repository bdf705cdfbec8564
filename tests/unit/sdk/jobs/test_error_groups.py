"""Error groups for the exceptions that real libraries raise against local servers."""

import asyncio
import contextlib
import functools
import http.server
import smtplib
import socket
import socketserver
import threading

import aiohttp
import boto3
import httpx
import psycopg
import pytest
import requests
import sqlalchemy as sa
import urllib3
from botocore.config import Config

from anvilmq import Anvil, testing
from tests.support.error_causes import assert_one_group_per_cause


class Web(http.server.BaseHTTPRequestHandler):
    """Responds with the status in the first part of the path, or drops the connection."""

    def do_GET(self):
        if (status := self.path.split("/")[1]) != "drop":
            self.send_response(int(status))
            self.send_header("Content-Length", "0")
            self.end_headers()

    def do_HEAD(self):
        self.do_GET()

    def log_message(self, *_): ...


class Mail(socketserver.StreamRequestHandler):
    """Rejects each recipient with the code in its domain."""

    def handle(self):
        self.wfile.write(b"220 ready\r\n")
        for line in self.rfile:
            recipient = (
                line.strip().partition(b"<")[2].rstrip(b">")
                if line.lower().startswith(b"rcpt")
                else b""
            )
            self.wfile.write(
                b"%s <%s> rejected\r\n" % (recipient[-3:], recipient)
                if recipient
                else b"250 ok\r\n"
            )


@contextlib.contextmanager
def serving(handler):
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.fixture
def refusing_port():
    with socket.socket() as unopened:
        unopened.bind(("127.0.0.1", 0))
        yield unopened.getsockname()[1]


@pytest.fixture(autouse=True)
def _no_proxy(monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")


def with_requests(base, slug):
    requests.get(f"{base}/products/{slug}?q={slug * 20}", timeout=30).raise_for_status()


def with_httpx(base, slug):
    httpx.get(f"{base}/products/{slug}", verify=False, trust_env=False).raise_for_status()


def with_aiohttp(base, slug):
    async def get():
        async with aiohttp.ClientSession(raise_for_status=True) as session:
            await session.get(f"{base}/products/{slug}")

    asyncio.run(get())


@functools.cache
def s3(endpoint):
    config = Config(retries={"total_max_attempts": 1}, s3={"addressing_style": "path"})
    return boto3.client(
        "s3",
        "us-east-1",
        endpoint_url=endpoint,
        aws_access_key_id="a",
        aws_secret_access_key="b",
        config=config,
    )


def with_boto3(base, slug):
    endpoint, _, bucket = base.rpartition("/")
    with contextlib.closing(s3(endpoint)) as client:
        client.head_object(Bucket=bucket, Key=f"products/{slug}.png")


@pytest.mark.parametrize("call", [with_requests, with_httpx, with_aiohttp, with_boto3])
def test_http_clients(call, refusing_port):
    with serving(Web) as port:
        bases = {
            path: f"http://127.0.0.1:{port}/{path}"
            for path in ("403", "404", "429", "500", "503", "drop")
        }
        bases["refused"] = f"http://127.0.0.1:{refusing_port}/200"
        assert_one_group_per_cause(
            {name: functools.partial(call, base) for name, base in bases.items()}
        )


async def time_out_with_aiohttp(url):
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=0.02)) as session:
        await session.get(url)


TIMEOUTS = {
    "requests": lambda url: requests.get(url, timeout=(30, 0.02)),
    "httpx": lambda url: httpx.get(
        url, timeout=httpx.Timeout(30, read=0.02), verify=False, trust_env=False
    ),
    "aiohttp": lambda url: asyncio.run(time_out_with_aiohttp(url)),
}


@pytest.mark.parametrize("library", TIMEOUTS)
def test_timeouts_of_two_services_form_two_groups(library):
    def call(server, slug):
        TIMEOUTS[library](f"http://127.0.0.1:{server.getsockname()[1]}/{slug}")

    with (
        socket.create_server(("127.0.0.1", 0)) as payments,
        socket.create_server(("127.0.0.1", 0)) as mail,
    ):
        assert_one_group_per_cause(
            {"pay": functools.partial(call, payments), "mail": functools.partial(call, mail)}
        )


@pytest.mark.parametrize("call", [with_requests, with_httpx, with_aiohttp, with_boto3])
def test_same_failure_of_two_services_forms_two_groups(call):
    path = "drop" if call is with_boto3 else "503"
    with serving(Web) as first, serving(Web) as second:
        assert_one_group_per_cause(
            {
                str(port): functools.partial(call, f"http://127.0.0.1:{port}/{path}")
                for port in (first, second)
            }
        )


@pytest.mark.parametrize(
    ("hosts", "sizes"),
    [
        (
            ["pay.shop.invalid", "PAY.shop.invalid", "mail.shop.invalid"],
            {" @pay.shop.invalid": 4, " @mail.shop.invalid": 2},
        ),
        (["db-0.invalid", "db-12.invalid"], {" @db-*.invalid": 4}),
        ([f"{tenant}.invalid" for tenant in "abcdef"], {"": 12}),
    ],
    ids=["services", "replicas", "tenants"],
)
def test_groups_span_handlers_and_their_patterns_select_their_jobs(hosts, sizes):
    def time_out(host):
        pool = urllib3.HTTPSConnectionPool(host, 443)  # It never connects.
        raise urllib3.exceptions.ReadTimeoutError(pool, "/", "Read timed out.")

    app = Anvil()
    queue, jobs = (
        app.queue("q"),
        [app.job(queue="q", name=name, max_attempts=1)(time_out) for name in "ab"],
    )
    general = (
        "urllib3.exceptions.ReadTimeoutError: HTTPSConnectionPool(host=*, port=*): Read timed out."
    )
    with testing.env_sync(app) as env:
        app.add_bulk_sync([job.spec(host) for job in jobs for host in hosts])
        env.run_until_idle()
        assert {
            group.pattern.removeprefix(general): group.failed for group in queue.error_groups_sync()
        } == sizes
        assert {
            suffix: len(queue.jobs_sync(error_group=general + suffix)) for suffix in sizes
        } == sizes
        assert len(queue.jobs_sync(error_group=general)) == 2 * len(hosts)


def test_smtplib(refusing_port):
    def send(port, code, slug):
        with contextlib.closing(smtplib.SMTP("127.0.0.1", port, "localhost")) as client:
            client.sendmail(
                "shop@localhost", [f"{name}@{code}" for name in slug.split("-")], "Hello"
            )

    with serving(Mail) as port:
        causes = {str(code): functools.partial(send, port, code) for code in (450, 550, 552)}
        assert_one_group_per_cause(causes | {"refused": functools.partial(send, refusing_port, 0)})


def test_sqlalchemy_and_a_database_that_is_down(tmp_path, refusing_port):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sa.NullPool)
    down = sa.create_engine(f"postgresql+psycopg://127.0.0.1:{refusing_port}/shop")

    def execute(statement, slug):
        with engine.begin() as connection:
            connection.execute(sa.text(statement), {"slug": slug})

    execute(
        "create table users (name text unique, email text unique, plan text not null default 'free')",
        "",
    )
    statements = {
        "name": "insert into users (name) values (:slug), (:slug)",
        "email": "insert into users (email) values (:slug), (:slug)",
        "null": "insert into users (name, plan) values (:slug, null)",
        "table": "select :slug from orders",
    }
    causes = {name: functools.partial(execute, statement) for name, statement in statements.items()}
    causes["down"] = lambda slug: down.connect()
    causes["psycopg"] = lambda slug: psycopg.connect(
        host="127.0.0.1", port=refusing_port, dbname=slug
    )
    assert_one_group_per_cause(causes)
