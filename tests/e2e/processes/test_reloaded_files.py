"""The last valid version of each reloaded file stays in effect, even after a gateway restarts."""

import json

import grpc

from tests.support.broker_process import BrokerProcess
from tests.support.certificates import self_signed
from tests.support.waiting import until


def write_tokens(path, token):
    path.write_text(json.dumps([{"name": "app", "token": token, "scopes": []}]))


def accepts(broker, token, certificate):
    with grpc.secure_channel(
        broker.url.replace("127.0.0.1", "localhost"), grpc.ssl_channel_credentials(certificate)
    ) as channel:
        call = channel.unary_unary("/anvilmq.v1.SystemService/GetServerInfo")
        try:
            return bool(call(b"", metadata=[("authorization", f"Bearer {token}")], timeout=30))
        except grpc.RpcError:
            return False


def failing(broker):
    samples = [
        line
        for line in broker.get("/metrics").splitlines()
        if line.startswith("anvilmq_file_reload_failed{")
    ]
    return {line.split('"')[1] for line in samples if float(line.split()[-1])}


async def test_restarted_gateway_uses_the_last_valid_tokens_and_certificate(tmp_path):
    tokens, pem, pair = (
        tmp_path / "tokens.yaml",
        tmp_path / "tls.pem",
        self_signed("broker", "localhost"),
    )
    write_tokens(tokens, "first")
    pem.write_bytes(b"".join(pair))
    settings = {
        "ANVILMQ_STORE": "memory",
        "ANVILMQ_AUTH": "token",
        "ANVILMQ_TOKENS_FILE": str(tokens),
    }
    settings |= {"ANVILMQ_TLS_CERT_FILE": str(pem), "ANVILMQ_TLS_KEY_FILE": str(pem)}
    with BrokerProcess(tmp_path, settings=settings) as broker:
        write_tokens(tokens, "second")
        await until(lambda: accepts(broker, "second", pair.certificate), in_thread=True)
        tokens.write_text("- name: [")
        pem.unlink()
        await until(lambda: "tokens_file_unusable" in broker.tail(), in_thread=True)
        broker.kill("gateway")
        broker.wait_gone_and_back(("gateway",))
        assert accepts(broker, "second", pair.certificate)
        assert not accepts(broker, "first", pair.certificate)
        assert failing(broker) == {"tokens", "tls"}
        tokens.write_text("# Every token is revoked.\n")
        pem.write_bytes(b"".join(pair))
        await until(
            lambda: not failing(broker) and not accepts(broker, "second", pair.certificate),
            in_thread=True,
        )
