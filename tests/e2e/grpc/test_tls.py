"""Server TLS, certificate reloading and mutual TLS."""

from pathlib import Path

import grpc
import pytest

from anvilmq_broker.gateway.auth.tls import TlsFiles, TlsInvalid, credentials
from anvilmq_proto.v1 import system_service_pb2
from tests.e2e.grpc.serving import call, serving
from tests.support import certificates

INFO = system_service_pb2.GetServerInfoRequest()


def make_certificate(directory: Path, name: str) -> certificates.Pair:
    """Write a self-signed certificate for localhost and its key to NAME.crt and NAME.key."""
    pair = certificates.self_signed(name, "localhost")
    for path, data in (
        (directory / f"{name}.key", pair.key),
        (directory / f"{name}.crt", pair.certificate),
    ):
        fresh = path.with_suffix(".new")
        fresh.write_bytes(data)
        fresh.replace(path)
    return pair


def files(directory: Path, client_ca: Path | None = None) -> TlsFiles:
    return TlsFiles(directory / "broker.crt", directory / "broker.key", client_ca)


async def test_new_connections_use_renewed_certificate(tmp_path: Path) -> None:
    _, old = make_certificate(tmp_path, "broker")
    async with serving(files(tmp_path)) as broker:
        async with broker.channel(grpc.ssl_channel_credentials(old)) as channel:
            assert (await call(channel, "SystemService/GetServerInfo", INFO)).version
            _, new = make_certificate(tmp_path, "broker")
            assert (await call(channel, "SystemService/GetServerInfo", INFO)).version, (
                "open connections keep working"
            )
        async with broker.channel(grpc.ssl_channel_credentials(new)) as channel:
            assert (await call(channel, "SystemService/GetServerInfo", INFO)).version
        (tmp_path / "broker.key").unlink()
        async with broker.channel(grpc.ssl_channel_credentials(new)) as channel:
            assert (await call(channel, "SystemService/GetServerInfo", INFO)).version, (
                "in the middle of a renewal"
            )


async def test_client_ca_requires_client_certificate(tmp_path: Path) -> None:
    _, certificate = make_certificate(tmp_path, "broker")
    client_key, client_certificate = make_certificate(tmp_path, "client")
    async with serving(files(tmp_path, tmp_path / "client.crt")) as broker:
        client_credentials = grpc.ssl_channel_credentials(
            certificate, client_key, client_certificate
        )
        async with broker.channel(client_credentials) as channel:
            assert (await call(channel, "SystemService/GetServerInfo", INFO)).version
        async with broker.channel(grpc.ssl_channel_credentials(certificate)) as channel:
            with pytest.raises(grpc.aio.AioRpcError) as caught:
                await call(channel, "SystemService/GetServerInfo", INFO)
            assert caught.value.code() is grpc.StatusCode.UNAVAILABLE


def test_missing_file_error_names_the_settings(tmp_path: Path) -> None:
    with pytest.raises(TlsInvalid, match="ANVILMQ_TLS_CERT_FILE"):
        credentials(files(tmp_path))


@pytest.mark.parametrize("wrong", ["broker.crt", "broker.key", "client.crt"])
def test_invalid_pem_error_names_the_settings(tmp_path: Path, wrong: str) -> None:
    make_certificate(tmp_path, "broker")
    make_certificate(tmp_path, "client")
    (tmp_path / wrong).write_text("neither")
    with pytest.raises(TlsInvalid, match="ANVILMQ_TLS_CERT_FILE"):
        credentials(files(tmp_path, tmp_path / "client.crt"))
