"""Only replicas of the same broker can use a link, and startup rejects invalid link settings."""

import asyncio
import socket
import ssl
import tempfile
import time
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import uvloop
from msgspec.structs import replace

from anvilmq_broker.app import settings
from anvilmq_broker.app.link_server import LinkServer
from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.domain.leadership import Candidate
from anvilmq_broker.ipc import link
from anvilmq_broker.ipc.client import SocketBroker
from anvilmq_broker.ipc.reloaded_files import ReloadedFiles
from anvilmq_broker.ipc.remote import REPLICA_DNS_NAME, Credentials, create_context
from anvilmq_common.settings import SettingsInvalid
from tests.support.certificates import self_signed

HELLO = link.Hello(link.schema_hash(), "instance", 1, 1, 1, b"key")


@pytest.fixture
def issue(tmp_path):
    def issue(subject, dns_name=REPLICA_DNS_NAME, trusted=True):
        pair, pem, ca = (
            self_signed(subject, dns_name),
            tmp_path / f"{subject}.pem",
            tmp_path / "ca.pem",
        )
        pem.write_bytes(b"".join(pair))
        if trusted:
            with ca.open("ab") as bundle:
                bundle.write(pair.certificate)
        return pem, pem, ca

    return issue


def loaded(paths):
    credentials = Credentials(*paths)
    credentials.load(ReloadedFiles())
    return credentials


def unchecked(*paths):
    return SimpleNamespace(context=lambda: create_context([path.read_bytes() for path in paths]))


@pytest.fixture
async def leader(issue):
    async def greet(reader, writer):
        with closing(writer):
            writer.write(link.encode(0, HELLO))

    # pytest's temporary paths can be too long for a Unix socket.
    with tempfile.TemporaryDirectory(prefix="anvilmq-") as directory:
        path = Path(directory) / "engine"
        async with await asyncio.start_unix_server(greet, path):
            server = LinkServer(loaded(issue("leader")), path, None)
            port = await server.start(settings.Address("127.0.0.1", 0))
            yield Candidate("leader", HELLO.instance_id, HELLO.schema_hash, 0, "127.0.0.1", port)
            await server.stop()


async def test_certificate_that_was_trusted_after_startup_is_accepted(leader, issue):
    broker = await SocketBroker.connect_remote(leader, loaded(issue("standby")))
    await broker.close()
    assert broker.hello == HELLO


async def test_replicas_still_connect_after_their_files_became_invalid(leader, tmp_path):
    credentials = loaded([tmp_path / name for name in ("leader.pem", "leader.pem", "ca.pem")])
    await (await SocketBroker.connect_remote(leader, credentials)).close()
    (tmp_path / "leader.pem").write_text("invalid")
    broker = await SocketBroker.connect_remote(leader, credentials)
    await broker.close()
    assert broker.hello == HELLO


@pytest.mark.parametrize("options", [{"trusted": False}, {"dns_name": "worker"}])
async def test_wrong_certificate_is_rejected_by_the_leader_and_at_startup(leader, issue, options):
    paths = issue("other", **options)
    with pytest.raises((link.EngineLost, OSError)):
        await SocketBroker.connect_remote(leader, unchecked(*paths))
    with pytest.raises(StartupError, match="ANVILMQ_LINK_CERT_FILE"):
        loaded(paths)


async def test_gateway_rejects_an_untrusted_leader(leader, issue):
    pem, _, _ = issue("standby")
    with pytest.raises(ssl.SSLCertVerificationError):
        await SocketBroker.connect_remote(leader, unchecked(pem, pem, pem))


async def test_gateway_rejects_another_engine_at_the_leaders_address(leader, issue):
    with pytest.raises(link.EngineLost, match="a different engine"):
        await SocketBroker.connect_remote(
            replace(leader, instance_id="earlier"), loaded(issue("standby"))
        )


async def errors_after_cancelling(connect, turns):
    """Cancel a connection attempt after some turns of the loop, and return the loop's errors."""
    loop = asyncio.get_running_loop()
    errors = []
    loop.set_exception_handler(lambda _, context: errors.append(context["message"]))
    connecting = asyncio.create_task(connect())
    readable, other_end = socket.socketpair()
    with readable, other_end:
        other_end.send(b"x")
        for turn in range(turns + 4):
            if turn == turns:
                connecting.cancel()
            # Each turn ends with a pause, in which the leader responds, as on a busy machine.
            loop.remove_reader(readable)
            loop.add_reader(readable, loop.call_soon, time.sleep, 0.02)
            await asyncio.sleep(0)
        loop.remove_reader(readable)
    with suppress(asyncio.CancelledError, link.EngineLost):
        await (await connecting).close()
    await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})
    return errors


@pytest.mark.parametrize("turns", [1, 2, 3])
async def test_election_can_cancel_a_tls_handshake_without_an_error(leader, issue, turns):
    connect = partial(SocketBroker.connect_remote, leader, loaded(issue("standby")))
    assert await asyncio.to_thread(uvloop.run, errors_after_cancelling(connect, turns)) == []


@pytest.mark.parametrize(
    ("name", "value", "message"),
    [
        ("LINK_KEY_FILE", "", "needs all of"),
        ("STORE", "libsql", "require ANVILMQ_STORE=postgres"),
        ("LINK_ADDRESS", "[::]:50052", "set ANVILMQ_ADVERTISE_HOST"),
        ("ADVERTISE_HOST", "192.0.2.5", "set ANVILMQ_LINK_ADDRESS"),
        ("ADVERTISE_HOST", "192.0.2.5:50052", "without a port"),
        ("FAILOVER_TIMEOUT", "500ms", "at least 1s"),
    ],
)
def test_invalid_replica_settings_are_rejected(name, value, message):
    values = {f"LINK_{part}_FILE": __file__ for part in ("CERT", "KEY", "CA")}
    values |= {
        "AUTH": "none",
        "STORE": "postgres",
        "POSTGRES_URL": "postgresql:///jobs",
        name: value,
    }
    with pytest.raises(SettingsInvalid, match=message):
        settings.read([], {f"ANVILMQ_{key}": text for key, text in values.items()})
