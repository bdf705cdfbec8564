"""The SDK and the CLI with the real brokers of the previous release and of the one before it."""

import asyncio

import grpc
import pytest

from anvilmq import Anvil, errors
from anvilmq._transport import versions
from anvilmq_proto.v1.system_service_pb2 import CreateBackupRequest, CreateBackupResponse
from tests.compatibility import released_brokers
from tests.compatibility.broker import Client
from tests.e2e.cli.commands import Commands
from tests.support import git_history
from tests.support.broker_process import BrokerProcess

UNSUPPORTED = r"broker version 0\.10\.0 is not supported.*Back up the broker, and then upgrade it"
NEW_FIELD = r"custom_id needs a broker of version 0\.12 or newer, but this one is 0\.11\.0"


@pytest.fixture(scope="module")
def unsupported(tmp_path_factory):
    directory = tmp_path_factory.mktemp("unsupported")
    with released_brokers.process(released_brokers.UNSUPPORTED_RELEASE, directory) as broker:
        yield broker


def stored_names(broker):
    with grpc.insecure_channel(broker.url, options=[("grpc.enable_http_proxy", 0)]) as channel:
        return [job["name"] for job in Client(channel, broker.url).jobs()]


@pytest.mark.parametrize("transport", ["grpcio", "grpclib"])
async def test_unsupported_broker_stores_nothing(unsupported, monkeypatch, transport):
    monkeypatch.setenv("ANVILMQ_TRANSPORT", transport)
    app = Anvil(unsupported.url)

    @app.job(queue="mail")
    async def send(job): ...

    async def start_worker():
        async with app.worker() as worker:
            await worker.wait()

    async with app:
        for call in (
            send.add,
            lambda: asyncio.to_thread(send.add_sync),
            lambda: app.add_bulk([send.spec()]),
            lambda: app.add_flow(send.spec(children={"child": send.spec()})),
            lambda: app.schedule("often", send.spec(), every="1s"),
            start_worker,
        ):
            with pytest.raises((errors.Unimplemented, errors.BulkStopped), match=UNSUPPORTED):
                await call()
    assert stored_names(unsupported) == []


async def test_unsupported_broker_can_be_backed_up(unsupported):
    async with Anvil(unsupported.url) as app:
        response = await app.client.call(CreateBackupResponse, CreateBackupRequest(), timeout_s=60)
    assert response.size_bytes > 0


def test_cli_names_the_upgrade_step(unsupported, tmp_path):
    result = Commands(unsupported.url, tmp_path).run("add", "mail", "send")
    assert result.code == 4
    assert "Back up the broker, and then upgrade it." in result.err


async def test_previous_broker_refuses_only_new_fields_until_it_is_upgraded(tmp_path, monkeypatch):
    # A field that the previous broker knows stands in for a new one.
    monkeypatch.setitem(versions.NEW_FIELDS, "JobSpec.custom_id", "custom_id")
    previous = released_brokers.process(git_history.PREVIOUS_RELEASE, tmp_path)
    async with Anvil(previous.url) as app:
        plain, named = app.ref("mail", "plain"), app.ref("mail", "named")
        spec = named.spec(None, custom_id="a")
        with previous:
            await plain.add(None)
            for call in (
                lambda: named.add(None, custom_id="a"),
                lambda: asyncio.to_thread(named.add_sync, None, custom_id="a"),
                lambda: app.add_bulk([plain.spec(None), spec]),
                lambda: app.add_flow(plain.spec(None, children={"child": spec})),
            ):
                with pytest.raises((errors.Unimplemented, errors.BulkStopped), match=NEW_FIELD):
                    await call()
            assert stored_names(previous) == ["plain"]

        with BrokerProcess(tmp_path, settings={"ANVILMQ_GRPC_ADDRESS": previous.url}):
            await named.add(None, custom_id="a")
            assert stored_names(previous) == ["plain", "named"]
