"""Producers in forked processes and under gevent."""

import os
import subprocess
import sys

import pytest

from tests.e2e.cli.commands import Commands
from tests.support import certificates
from tests.support.broker_process import BrokerProcess

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()\n"
APP = """
import asyncio, multiprocessing, os, socket, sys
import anvilmq

app = anvilmq.Anvil()
mail = app.ref("mail", "send")

def add(_=None):
    handles = [mail.add_sync(1), *app.add_bulk_sync([mail.spec(2)])]
    assert handles[0].state_sync() == "waiting"
    os.write(1, "".join(f"{handle.id} " for handle in handles).encode())

def in_child(function):
    if pid := os.fork():
        assert os.waitpid(pid, 0)[1] == 0
    else:
        function()
        sys.exit()
"""
FORKS = """
add()
in_child(lambda: (add(), in_child(add), add()))
in_child(lambda: (app.flush_sync(), app.close_sync(), add()))
in_child(lambda: None)
add()
app.close_sync()
in_child(add)
"""
POOL = """
add()
with multiprocessing.get_context("fork").Pool(2) as pool:
    pool.map(add, range(4))
"""
GREENLETS = """
gevent.joinall([gevent.spawn(add) for _ in range(20)], raise_error=True)
assert asyncio._get_running_loop() is None
waiter = gevent.spawn(mail.add_sync(3).result_sync)
add()
assert not waiter.ready()
waiter.kill()
"""
ADD_UNTIL_EOF = """
ids = set()
eof = gevent.spawn(gevent.socket.wait_read, 0)

def keep_adding():
    while not eof.ready():
        ids.add(mail.add_sync(1, timeout="90s").id)
        if len(ids) == 100:
            print("adding", flush=True)

gevent.joinall([gevent.spawn(keep_adding) for _ in range(10)], raise_error=True)
print(len(ids), app.queue("mail").info_sync().counts["waiting"])
"""
SILENT_BROKER = """
with socket.create_server(("127.0.0.1", 0)) as server:
    try:
        anvilmq.Anvil(f"127.0.0.1:{server.getsockname()[1]}").ref("mail", "send").add_sync(1, timeout="100ms")
    except anvilmq.Unavailable:
        add()
"""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield broker.url.replace("127.0.0.1", "localhost")


@pytest.mark.parametrize(
    ("program", "jobs"),
    [
        pytest.param(APP + FORKS, 14, id="fork"),
        pytest.param(APP + POOL, 10, id="multiprocessing"),
        pytest.param(GEVENT + APP + GREENLETS, 42, id="gevent"),
        pytest.param(APP + GEVENT + GREENLETS, 42, id="gevent-patched-after-import"),
        pytest.param(
            APP + f"add(); in_child(lambda: exec({GEVENT + GREENLETS!r}, globals()))",
            44,
            id="gevent-in-child",
        ),
        pytest.param(GEVENT + APP + FORKS, 14, id="gevent-and-fork"),
        pytest.param(GEVENT + APP + SILENT_BROKER, 2, id="gevent-after-a-timeout"),
    ],
)
def test_each_add_creates_its_own_job(url, program, jobs):
    result = subprocess.run(
        [sys.executable, "-c", program],
        env=os.environ | {"ANVILMQ_URL": url},
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert result.returncode == 0, result.stderr
    assert "Traceback" not in result.stderr
    assert len(set(result.stdout.split())) == jobs


def test_mutual_tls_works_under_gevent_and_from_the_cli(tmp_path):
    key, certificate = tmp_path / "tls.key", tmp_path / "tls.crt"
    for file, pem in zip(
        (key, certificate), certificates.self_signed("localhost", "localhost"), strict=True
    ):
        file.write_bytes(pem)
    settings = {
        "ANVILMQ_TLS_KEY_FILE": key,
        "ANVILMQ_TLS_CERT_FILE": certificate,
        "ANVILMQ_TLS_CLIENT_CA_FILE": certificate,
    }
    with BrokerProcess(tmp_path, settings=settings) as broker:
        commands = Commands(broker.url.replace("127.0.0.1", "anvilmqs://localhost"), tmp_path)
        commands.environment |= {
            "SSL_CERT_FILE": certificate,
            "GRPC_DEFAULT_SSL_ROOTS_FILE_PATH": "",
        }
        environment = commands.environment | {
            "ANVILMQ_CLIENT_CERT_FILE": certificate,
            "ANVILMQ_CLIENT_KEY_FILE": key,
        }
        program = APP + GEVENT + "add()"
        added = subprocess.check_output(
            [sys.executable, "-c", program], env=environment, text=True, timeout=60
        )
        listed = commands.run(
            "job", "list", "-o", "name", "--client-cert-file", certificate, "--client-key-file", key
        )
    assert sorted(listed.out.split()) == added.split(), listed


def test_gevent_producer_adds_each_job_once_across_a_broker_crash(broker):
    broker.start()
    with subprocess.Popen(
        [sys.executable, "-c", GEVENT + APP + ADD_UNTIL_EOF],
        env=os.environ | {"ANVILMQ_URL": broker.url},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as producer:
        assert producer.stdout.readline() == "adding\n"
        broker.kill_all()
        broker.start()
        acknowledged, stored = map(int, producer.communicate(timeout=90)[0].split())
    assert acknowledged == stored > 100
