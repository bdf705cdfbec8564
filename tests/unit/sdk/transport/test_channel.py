"""Both gRPC transports, tested against a local server."""

import asyncio
import contextlib
import datetime as dt
import os
import socket
import sys
from asyncio.subprocess import PIPE
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Any

import grpc
import pytest
from google.rpc import code_pb2, error_details_pb2, status_pb2
from grpc import aio
from grpc_status import rpc_status

from anvilmq import errors
from anvilmq._producer.entries import ADD_STREAM
from anvilmq._transport import base, method_returning, selection
from anvilmq._transport.channel import Channel, _read_failure, is_local
from anvilmq._transport.settings import read_settings
from anvilmq_cli.output.messages import describe_error
from anvilmq_proto.v1 import event_service_pb2
from anvilmq_proto.v1 import job_service_pb2 as wire
from tests.support import certificates, server_info

GET = method_returning(wire.GetJobResponse)
WATCH = method_returning(event_service_pb2.WatchEventsResponse)

Context = Any
Get = Callable[[wire.GetJobRequest, Context], Awaitable[wire.GetJobResponse]]
Add = Callable[
    [AsyncIterator[wire.AddJobStreamRequest], Context],
    AsyncGenerator[wire.AddJobStreamResponse],
]


@pytest.fixture(autouse=True, params=["grpcio", "grpclib"])
def library(request, monkeypatch):
    monkeypatch.setenv("ANVILMQ_TRANSPORT", request.param)
    monkeypatch.setattr("anvilmq._transport.fallback._POLL_INTERVAL_S", 0.02)


async def echo_job(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
    response = wire.GetJobResponse()
    response.job.job_id = request.job_id
    return response


async def echo_ids(
    requests: AsyncIterator[wire.AddJobStreamRequest], context: Context
) -> AsyncGenerator[wire.AddJobStreamResponse]:
    async for request in requests:
        yield wire.AddJobStreamResponse(
            job_ids=[f"{request.seq}-{index}" for index in range(len(request.jobs))]
        )


@asynccontextmanager
async def serving(
    *,
    get: Get = echo_job,
    add: Add = echo_ids,
    credentials: grpc.ServerCredentials | None = None,
    port: int = 0,
) -> AsyncIterator[str]:
    """Run a local gRPC server and yield its address."""
    server = aio.server(options=[("grpc.max_receive_message_length", 20 << 20)])
    server.add_generic_rpc_handlers(
        [
            grpc.method_handlers_generic_handler(
                "anvilmq.v1.JobService",
                {
                    "GetJob": grpc.unary_unary_rpc_method_handler(
                        get,
                        request_deserializer=wire.GetJobRequest.FromString,
                        response_serializer=wire.GetJobResponse.SerializeToString,
                    ),
                    "AddJobStream": grpc.stream_stream_rpc_method_handler(
                        add,
                        request_deserializer=wire.AddJobStreamRequest.FromString,
                        response_serializer=wire.AddJobStreamResponse.SerializeToString,
                    ),
                },
            ),
            server_info.handler(),
        ]
    )
    if credentials is None:
        port = server.add_insecure_port(f"127.0.0.1:{port}")
    else:
        port = server.add_secure_port(f"127.0.0.1:{port}", credentials)
    await server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        await server.stop(None)


@asynccontextmanager
async def connected(url: str, **given: Any) -> AsyncIterator[Channel]:
    environ = {"ANVILMQ_TRANSPORT": os.environ["ANVILMQ_TRANSPORT"]}
    channel = selection.create_transport(read_settings(url=url, environ=environ, **given))
    try:
        yield channel
    finally:
        await channel.close()
        await channel.close()


async def get(channel: Channel, job_id: str = "1", timeout_s: float = 10) -> str:
    return (
        await channel.unary(GET, wire.GetJobRequest(job_id=job_id), timeout_s=timeout_s)
    ).job.job_id


async def frames(*seqs: int) -> AsyncIterator[wire.AddJobStreamRequest]:
    for seq in seqs:
        frame = wire.AddJobStreamRequest(seq=seq)
        frame.jobs.add()
        yield frame


async def test_unary_call_returns_the_response() -> None:
    async with serving() as url, connected(url) as channel:
        assert await get(channel, "42") == "42"


async def test_stream_yields_responses_until_requests_end() -> None:
    async with (
        serving() as url,
        connected(url) as channel,
        aclosing(channel.stream(ADD_STREAM, frames(1, 2))) as responses,
    ):
        assert [response.job_ids[0] async for response in responses] == ["1-0", "2-0"]


async def test_calls_send_token_and_client_metadata() -> None:
    seen: list[dict[str, Any]] = []

    async def note(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
        seen.append(dict(context.invocation_metadata()))
        return wire.GetJobResponse()

    async with serving(get=note) as url:
        async with connected(url, token="secret") as channel:
            await get(channel)
        async with connected(url) as channel:
            await get(channel)
    assert seen[0]["authorization"] == "Bearer secret"
    assert seen[0]["anvilmq-client"].startswith("python/")
    assert "authorization" not in seen[1]


async def test_status_reason_selects_the_exception_class() -> None:
    async def reject(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
        status = status_pb2.Status(code=code_pb2.NOT_FOUND, message="no job 1")
        status.details.add().Pack(
            error_details_pb2.ErrorInfo(reason="JOB_NOT_FOUND", metadata={"job_id": "1"})
        )
        await context.abort_with_status(rpc_status.to_status(status))
        raise AssertionError

    async with serving(get=reject) as url, connected(url) as channel:
        with pytest.raises(errors.JobNotFound, match="no job 1") as caught:
            await get(channel)
    assert caught.value.metadata == {"job_id": "1"}


async def test_unresponsive_server_raises_deadline_exceeded() -> None:
    async def never(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
        await asyncio.Event().wait()
        raise AssertionError

    async with serving(get=never) as url, connected(url) as channel:
        with pytest.raises(errors.DeadlineExceeded):
            await get(channel, timeout_s=0.05)


def unused_port() -> int:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        return int(taken.getsockname()[1])


async def test_unreachable_error_has_address_and_cause() -> None:
    url = f"127.0.0.1:{unused_port()}"
    async with connected(url) as channel:
        with pytest.raises(errors.Unreachable) as caught:
            await get(channel)
    assert (caught.value.address, caught.value.cause) == (url, "Connection refused")
    assert str(caught.value).startswith(
        f"cannot connect to a broker at {url} (Connection refused). Check"
    )
    assert f"cannot reach a broker at {url} (Connection refused); check that" in describe_error(
        caught.value
    )


def test_grpc_error_chain_is_reduced_to_its_root_cause() -> None:
    history = "errors resolving b:1: [field:hostname lookup error:address lookup failed for b:1: Domain name not found]"
    error = aio.AioRpcError(grpc.StatusCode.UNAVAILABLE, aio.Metadata(), aio.Metadata(), history)
    assert "b:1 (Domain name not found)." in str(_read_failure(error, "b:1"))


async def test_stream_reads_no_requests_while_disconnected() -> None:
    taken: list[int] = []

    async def noted() -> AsyncIterator[wire.AddJobStreamRequest]:
        taken.append(1)
        yield wire.AddJobStreamRequest()

    async with (
        connected(f"127.0.0.1:{unused_port()}") as channel,
        aclosing(channel.stream(ADD_STREAM, noted())) as responses,
    ):
        with pytest.raises(errors.Unavailable):
            await anext(responses)
    assert taken == []


async def test_unknown_rpc_suggests_a_wrong_server() -> None:
    async def never() -> AsyncIterator[Any]:
        yield event_service_pb2.WatchEventsRequest()

    async with (
        serving() as url,
        connected(url) as channel,
        aclosing(channel.stream(WATCH, never())) as responses,
    ):
        with pytest.raises(
            errors.Unimplemented, match="not an AnvilMQ broker, or runs a different version"
        ):
            await anext(responses)


async def endless() -> AsyncIterator[wire.AddJobStreamRequest]:
    yield wire.AddJobStreamRequest()
    await asyncio.Event().wait()


async def test_closing_a_stream_cancels_the_call_and_closes_requests() -> None:
    cancelled, closed = asyncio.Event(), asyncio.Event()

    async def hang(
        requests: AsyncIterator[Any], context: Context
    ) -> AsyncGenerator[wire.AddJobStreamResponse]:
        try:
            async for _ in requests:
                yield wire.AddJobStreamResponse()
        finally:
            cancelled.set()

    async def endless() -> AsyncIterator[wire.AddJobStreamRequest]:
        try:
            yield wire.AddJobStreamRequest()
            await asyncio.Event().wait()
        finally:
            closed.set()

    async with serving(add=hang) as url, connected(url) as channel:
        responses = channel.stream(ADD_STREAM, endless())
        await anext(responses)
        await responses.aclose()
        assert closed.is_set()
        await cancelled.wait()


async def test_aborted_stream_raises_the_server_error() -> None:
    async def breaks(
        requests: AsyncIterator[Any], context: Context
    ) -> AsyncGenerator[wire.AddJobStreamResponse]:
        # Wait for the client's last write, because grpcio can lose the status of an abort that
        # races with one.
        assert [request.seq async for request in requests] == [1, 2, 3]
        yield wire.AddJobStreamResponse()
        await context.abort(grpc.StatusCode.UNAVAILABLE, "going away")

    async with (
        serving(add=breaks) as url,
        connected(url) as channel,
        aclosing(channel.stream(ADD_STREAM, frames(1, 2, 3))) as responses,
    ):
        await anext(responses)
        with pytest.raises(errors.Unavailable, match="going away"):
            await anext(responses)


async def test_request_iterator_error_propagates() -> None:
    async def failing() -> AsyncIterator[wire.AddJobStreamRequest]:
        yield wire.AddJobStreamRequest()
        raise ZeroDivisionError

    async with (
        serving() as url,
        connected(url) as channel,
        aclosing(channel.stream(ADD_STREAM, failing())) as responses,
    ):
        with pytest.raises(ZeroDivisionError):
            async for _ in responses:
                pass


def require_token(token: str, seen: list[str]) -> Get:

    async def check(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
        given = dict(context.invocation_metadata())["authorization"].removeprefix("Bearer ")
        seen.append(given)
        if given != token:
            await context.abort(grpc.StatusCode.UNAUTHENTICATED, "no")
        return await echo_job(request, context)

    return check


async def test_token_file_is_reloaded_after_rejection(tmp_path: Path) -> None:
    file, seen = tmp_path / "token", list[str]()
    file.write_text("old\n")
    async with (
        serving(get=require_token("new", seen)) as url,
        connected(url, token_file=file) as channel,
    ):
        file.write_text("new\n")
        assert await get(channel) == "1"
        file.write_text("wrong")
        assert await get(channel) == "1"
    assert seen == ["old", "new", "new"]


async def test_unchanged_token_is_not_retried(tmp_path: Path) -> None:
    file, seen = tmp_path / "token", list[str]()
    file.write_text("old")
    async with (
        serving(get=require_token("new", seen)) as url,
        connected(url, token_file=file) as channel,
    ):
        for _ in range(2):
            with pytest.raises(errors.Unauthenticated):
                await get(channel)
        file.unlink()
        with pytest.raises(errors.Unauthenticated):
            await get(channel)
    assert seen == ["old"] * 3


async def test_unreadable_token_file_is_reported(tmp_path: Path) -> None:
    with pytest.raises(errors.SettingInvalid, match="ANVILMQ_TOKEN_FILE: cannot be read"):
        Channel(read_settings(token_file=tmp_path / "none", environ={}))


async def test_deleted_ca_file_is_reported(tmp_path: Path) -> None:
    file = tmp_path / "ca.crt"
    file.touch()
    settings = read_settings(url="anvilmqs://a:1", ca_file=file, environ={})
    file.unlink()
    with pytest.raises(errors.SettingInvalid, match="ANVILMQ_CA_FILE: cannot be read"):
        Channel(settings)


async def test_large_messages_round_trip() -> None:
    async def echo(
        requests: AsyncIterator[Any], context: Context
    ) -> AsyncGenerator[wire.AddJobStreamResponse]:
        async for request in requests:
            yield wire.AddJobStreamResponse(job_ids=[request.jobs[0].data.decode()])

    async def large() -> AsyncIterator[wire.AddJobStreamRequest]:
        frame = wire.AddJobStreamRequest()
        frame.jobs.add().data = b"x" * (16 << 20)
        yield frame

    async with (
        serving(add=echo) as url,
        connected(url) as channel,
        aclosing(channel.stream(ADD_STREAM, large())) as responses,
    ):
        assert [len(response.job_ids[0]) async for response in responses] == [16 << 20]


async def test_wait_reachable_returns_when_the_server_starts() -> None:
    port = unused_port()
    async with connected(f"127.0.0.1:{port}") as channel:
        with pytest.raises(errors.Unavailable):
            await get(channel)
        waiting = [asyncio.create_task(channel.wait_reachable()) for _ in range(2)]
        await asyncio.sleep(0)
        assert not any(wait.done() for wait in waiting)
        waiting[0].cancel()
        async with serving(port=port):
            await waiting[1]
            assert await get(channel) == "1"


async def test_wait_reachable_ends_on_close() -> None:
    async with connected(f"127.0.0.1:{unused_port()}") as channel:
        with pytest.raises(errors.Unavailable):
            await get(channel)
        waiting = asyncio.create_task(channel.wait_reachable())
        await asyncio.sleep(0)
    await asyncio.wait([waiting])


@pytest.mark.parametrize("streaming", [False, True])
@pytest.mark.parametrize("cancelled", [False, True])
async def test_errors_that_are_kept_do_not_make_a_closed_channel_reconnect(streaming, cancelled):
    connections = asyncio.Queue()
    async with await asyncio.start_server(
        lambda _, writer: connections.put_nowait(writer), "127.0.0.1", 0
    ) as server:
        async with connected(
            f"anvilmqs://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        ) as channel:
            call = asyncio.ensure_future(
                anext(channel.stream(ADD_STREAM, endless())) if streaming else get(channel)
            )
            with contextlib.closing(await connections.get()):
                if cancelled:
                    call.cancel()
            with pytest.raises(
                asyncio.CancelledError if cancelled else errors.Unavailable
            ) as _kept:
                await call
        reconnects = 0
        with contextlib.suppress(TimeoutError):
            while reconnects < 3:
                (await asyncio.wait_for(connections.get(), 0.5)).close()
                reconnects += 1
    assert reconnects < 3


async def test_wait_reachable_blocks_while_connected() -> None:
    async with serving() as url, connected(url) as channel:
        await get(channel)
        waiting = asyncio.create_task(channel.wait_reachable())
        await get(channel)
        assert not waiting.done()
        waiting.cancel()


async def test_pending_calls_raise_closed_on_close() -> None:
    asked = asyncio.Semaphore(0)

    async def never(request: wire.GetJobRequest, context: Context) -> wire.GetJobResponse:
        asked.release()
        await asyncio.Event().wait()
        raise AssertionError

    async def read(
        requests: AsyncIterator[Any], context: Context
    ) -> AsyncGenerator[wire.AddJobStreamResponse]:
        async for _ in requests:
            asked.release()
        yield wire.AddJobStreamResponse()

    async with serving(get=never, add=read) as url, connected(url) as channel:
        responses = channel.stream(ADD_STREAM, endless())
        waiting = [asyncio.ensure_future(get(channel)), asyncio.ensure_future(anext(responses))]
        await asked.acquire()
        await asked.acquire()
        await channel.close()
        for each in waiting:
            with pytest.raises(errors.Closed):
                await each


async def test_closed_channel_raises_closed() -> None:
    async with serving() as url, connected(url) as channel:
        await channel.close()
        with pytest.raises(errors.Closed):
            await get(channel)


async def test_tls_trusts_only_the_configured_ca(tmp_path: Path) -> None:
    key, chain = certificates.self_signed("localhost", "localhost")
    mine, other = tmp_path / "mine.crt", tmp_path / "other.crt"
    mine.write_bytes(chain)
    other.write_bytes(certificates.self_signed("localhost", "localhost")[1])
    async with serving(credentials=grpc.ssl_server_credentials([(key, chain)])) as url:
        tls_url = f"anvilmqs://localhost:{url.rpartition(':')[2]}"
        async with connected(tls_url, ca_file=mine) as channel:
            assert await get(channel) == "1"
        async with connected(tls_url, ca_file=other) as channel:
            with pytest.raises(
                errors.Unavailable,
                match=r"is not trusted \((self.signed|.*VERIFY_FAILED).*\)\. Set ANVILMQ_CA_FILE",
            ):
                await get(channel)


async def test_expired_certificate_has_its_own_remedy(tmp_path: Path) -> None:
    valid = (dt.datetime(2020, 1, 1, tzinfo=dt.UTC), dt.datetime(2020, 1, 2, tzinfo=dt.UTC))
    key, chain = certificates.self_signed("localhost", "localhost", valid=valid)
    (tmp_path / "ca.crt").write_bytes(chain)
    async with serving(credentials=grpc.ssl_server_credentials([(key, chain)])) as url:
        tls_url = f"anvilmqs://localhost:{url.rpartition(':')[2]}"
        async with connected(tls_url, ca_file=tmp_path / "ca.crt") as channel:
            with pytest.raises(errors.Unavailable, match="has expired") as caught:
                await get(channel)
    assert "Renew the broker's certificate" in describe_error(caught.value)
    assert "CA_FILE" not in describe_error(caught.value)


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR"])
async def test_system_roots_are_trusted(tmp_path, monkeypatch, variable):
    pair = certificates.self_signed("Test company CA", "localhost")
    file = tmp_path / "0123abcd.0"
    file.write_bytes("# Société\n".encode() + pair.certificate)
    monkeypatch.setenv(variable, str(file if variable == "SSL_CERT_FILE" else tmp_path))
    async with (
        serving(credentials=grpc.ssl_server_credentials([pair])) as url,
        connected(url.replace("127.0.0.1", "anvilmqs://localhost")) as channel,
    ):
        assert await get(channel) == "1"


async def test_client_certificate_is_sent_and_reloaded_after_rejection(tmp_path, monkeypatch):
    monkeypatch.setattr("anvilmq._transport.channel.REBUILD_AFTER_S", 0)
    server, trusted, untrusted = (
        certificates.self_signed(name, "localhost") for name in ("server", "new", "old")
    )
    ca_file, cert_file = tmp_path / "ca.crt", tmp_path / "client.pem"
    ca_file.write_bytes(server.certificate)
    cert_file.write_bytes(b"".join(untrusted))
    async with (
        serving(
            credentials=grpc.ssl_server_credentials([server], trusted.certificate, True)
        ) as url,
        connected(
            url.replace("127.0.0.1", "anvilmqs://localhost"),
            ca_file=ca_file,
            client_cert_file=cert_file,
        ) as channel,
    ):
        with pytest.raises(errors.Unavailable):
            await get(channel)
        cert_file.write_bytes(b"".join(trusted))
        assert await get(channel) == "1"


async def test_client_key_must_match_the_certificate(tmp_path):
    cert_file, key_file = tmp_path / "tls.crt", tmp_path / "tls.key"
    cert_file.write_bytes(certificates.self_signed("a", "a").certificate)
    key_file.write_bytes(certificates.self_signed("b", "b").key)
    with pytest.raises(
        errors.SettingInvalid, match=r"ANVILMQ_CLIENT_KEY_FILE: .*tls.key must contain"
    ):
        async with connected(
            "anvilmqs://localhost:1",
            ca_file=cert_file,
            client_cert_file=cert_file,
            client_key_file=key_file,
        ):
            pass


async def test_loopback_address_bypasses_the_proxy(monkeypatch):
    monkeypatch.setenv("grpc_proxy", f"http://127.0.0.1:{unused_port()}")
    monkeypatch.setenv("no_grpc_proxy", "example.invalid")
    async with serving() as url, connected(url) as channel:
        assert await get(channel) == "1"


def test_only_loopback_and_service_hosts_are_local():
    assert all(
        map(is_local, ["::1", "LOCALHOST", "anvilmq.jobs.svc", "anvilmq.jobs.svc.cluster.local."])
    )
    assert not any(map(is_local, ["192.0.2.1", "jobs.svc.example.com", "notlocalhost"]))


async def test_silent_connection_is_dropped_after_an_unanswered_ping(monkeypatch):
    monkeypatch.setattr(base, "PING_INTERVAL_S", 0.5)
    monkeypatch.setattr(base, "PING_TIMEOUT_S", 1.0)
    silent, disconnected = asyncio.Event(), asyncio.Event()

    async def forward(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(ConnectionError):
            while data := await reader.read(4096):
                if not silent.is_set():
                    writer.write(data)

    async def relay(reader, writer):
        upstream_reader, upstream_writer = await asyncio.open_connection(*url.split(":"))
        await asyncio.gather(forward(reader, upstream_writer), forward(upstream_reader, writer))
        disconnected.set()

    async with (
        serving() as url,
        await asyncio.start_server(relay, "127.0.0.1", 0) as server,
        connected(f"127.0.0.1:{server.sockets[0].getsockname()[1]}") as channel,
    ):
        await get(channel)
        silent.set()
        with pytest.raises(errors.Unavailable):
            await get(channel, timeout_s=30)
        await disconnected.wait()


async def test_host_name_mismatch_is_explained(tmp_path: Path) -> None:
    key, chain = certificates.self_signed("broker", "broker.example")
    (tmp_path / "ca.crt").write_bytes(chain)
    async with (
        serving(credentials=grpc.ssl_server_credentials([(key, chain)])) as url,
        connected(f"anvilmqs://{url}", ca_file=tmp_path / "ca.crt") as channel,
    ):
        with pytest.raises(errors.Unavailable, match="does not match the host name"):
            await get(channel)


async def test_tls_mismatch_suggests_the_correct_scheme() -> None:
    async with (
        serving() as url,
        connected(f"anvilmqs://localhost:{url.rpartition(':')[2]}") as channel,
    ):
        with pytest.raises(errors.Unavailable, match=r"does not use TLS\. Use anvilmq://"):
            await get(channel)
    credentials = grpc.ssl_server_credentials([certificates.self_signed("localhost", "localhost")])
    async with (
        serving(credentials=credentials) as url,
        connected(f"localhost:{url.rpartition(':')[2]}") as channel,
    ):
        with pytest.raises(errors.Unavailable, match="If it requires TLS, use anvilmqs://"):
            await get(channel)


async def test_tls_error_prints_one_line_without_grpc_logs() -> None:
    async with serving() as url:
        tls_url = f"anvilmqs://localhost:{url.rpartition(':')[2]}"
        program = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "anvilmq_cli", "version", "--url", tls_url),
            stdout=PIPE,
            stderr=PIPE,
        )
        _, stderr = await asyncio.wait_for(program.communicate(), 60)
    assert program.returncode == 5
    (line,) = stderr.decode().splitlines()
    assert line.endswith("does not use TLS. Use anvilmq:// instead of anvilmqs://")


def test_invalid_ca_file_is_rejected_before_connecting(tmp_path: Path) -> None:
    empty = tmp_path / "empty.crt"
    empty.write_text("no certificate")
    with pytest.raises(
        errors.SettingInvalid,
        match=r"ANVILMQ_CA_FILE: .*empty.crt does not contain a PEM certificate",
    ):
        Channel(read_settings(url="anvilmqs://localhost:1", ca_file=empty, environ={}))


def test_method_lookup_uses_the_descriptors() -> None:
    assert (ADD_STREAM.path, ADD_STREAM.client_streaming, ADD_STREAM.server_streaming) == (
        "/anvilmq.v1.JobService/AddJobStream",
        True,
        True,
    )
    assert (GET.client_streaming, GET.server_streaming) == (False, False)


async def test_stream_that_ends_during_a_write_has_its_status_or_the_remedy() -> None:
    async def rejects(
        requests: AsyncIterator[wire.AddJobStreamRequest], context: Context
    ) -> AsyncGenerator[wire.AddJobStreamResponse]:
        await anext(requests)
        yield wire.AddJobStreamResponse()
        await context.abort(grpc.StatusCode.PERMISSION_DENIED, "not this queue")

    async def endless() -> AsyncIterator[wire.AddJobStreamRequest]:
        while True:
            yield wire.AddJobStreamRequest(seq=1)
            await asyncio.sleep(0)

    async with serving(add=rejects) as url, connected(url) as channel:
        for _ in range(10):
            with pytest.raises(errors.CallError, match=r"not this queue|client_max_body_size"):
                async for _ in channel.stream(ADD_STREAM, endless()):
                    pass
