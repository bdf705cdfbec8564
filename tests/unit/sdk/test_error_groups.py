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
from botocore.config import Config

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
            recipient = line.strip().partition(b"<")[2].rstrip(b">") if line.lower().startswith(b"rcpt") else b""
            self.wfile.write(b"%s <%s> rejected\r\n" % (recipient[-3:], recipient) if recipient else b"250 ok\r\n")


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
        "s3", "us-east-1", endpoint_url=endpoint, aws_access_key_id="a", aws_secret_access_key="b", config=config
    )


def with_boto3(base, slug):
    endpoint, _, bucket = base.rpartition("/")
    with contextlib.closing(s3(endpoint)) as client:
        client.head_object(Bucket=bucket, Key=f"products/{slug}.png")


@pytest.mark.parametrize("call", [with_requests, with_httpx, with_aiohttp, with_boto3])
def test_http_clients(call, refusing_port):
    with serving(Web) as port:
        bases = {path: f"http://127.0.0.1:{port}/{path}" for path in ("403", "404", "429", "500", "503", "drop")}
        bases["refused"] = f"http://127.0.0.1:{refusing_port}/200"
        assert_one_group_per_cause({name: functools.partial(call, base) for name, base in bases.items()})


def test_smtplib(refusing_port):
    def send(port, code, slug):
        with contextlib.closing(smtplib.SMTP("127.0.0.1", port, "localhost")) as client:
            client.sendmail("shop@localhost", [f"{name}@{code}" for name in slug.split("-")], "Hello")

    with serving(Mail) as port:
        causes = {str(code): functools.partial(send, port, code) for code in (450, 550, 552)}
        assert_one_group_per_cause(causes | {"refused": functools.partial(send, refusing_port, 0)})


def test_sqlalchemy_and_a_database_that_is_down(tmp_path, refusing_port):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sa.NullPool)
    down = sa.create_engine(f"postgresql+psycopg://127.0.0.1:{refusing_port}/shop")

    def execute(statement, slug):
        with engine.begin() as connection:
            connection.execute(sa.text(statement), {"slug": slug})

    execute("create table users (name text unique, email text unique, plan text not null default 'free')", "")
    statements = {
        "name": "insert into users (name) values (:slug), (:slug)",
        "email": "insert into users (email) values (:slug), (:slug)",
        "null": "insert into users (name, plan) values (:slug, null)",
        "table": "select :slug from orders",
    }
    causes = {name: functools.partial(execute, statement) for name, statement in statements.items()}
    causes["down"] = lambda slug: down.connect()
    causes["psycopg"] = lambda slug: psycopg.connect(host="127.0.0.1", port=refusing_port, dbname=slug)
    assert_one_group_per_cause(causes)
