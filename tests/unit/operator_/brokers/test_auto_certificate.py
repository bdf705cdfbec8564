"""The operator issues and renews the certificate of a Broker's gRPC port."""

import json
import re
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.x509 import verification

from anvilmq_operator import certificates
from anvilmq_operator.render import tokens
from tests.e2e.docs import snippets
from tests.unit.operator_.harness import delete_broker, pod_template, running

DAY_MS = 86_400_000
AUTO = {"autoCertificate": True}


def read(harness, secret, key):
    return tokens.decoded(harness.api.get("Secret", secret), key)


def mounted_certificate(harness):
    volumes = pod_template(harness)["spec"]["volumes"]
    return next((volume["secret"] for volume in volumes if volume["name"] == "tls"), None)


def verify(harness, host="anvilmq.shop.svc"):
    """Verify the certificate as a client does, with the CA from the binding."""
    authority = x509.load_pem_x509_certificate(read(harness, "anvilmq-binding", "ca.crt").encode())
    server = x509.load_pem_x509_certificate(read(harness, "anvilmq-auto-tls", "tls.crt").encode())
    now = datetime.fromtimestamp(harness.clock.wall_ms() / 1_000, UTC)
    policy = verification.PolicyBuilder().store(verification.Store([authority])).time(now)
    policy.build_server_verifier(x509.DNSName(host)).verify(server, [])


@pytest.mark.parametrize("host", ["anvilmq", "anvilmq.shop.svc", "anvilmq.shop.svc.cluster.local"])
async def test_clients_can_verify_the_certificate_with_the_binding(harness, host):
    await harness.set_broker(tls=AUTO)
    assert read(harness, "anvilmq-binding", "uri") == "anvilmqs://anvilmq.shop.svc:50051"
    verify(harness, host)


async def test_key_of_the_authority_reaches_neither_the_broker_nor_its_clients(harness):
    await harness.set_broker(tls=AUTO)
    assert [item["key"] for item in mounted_certificate(harness)["items"]] == ["tls.crt", "tls.key"]
    assert "ca.key" not in harness.api.get("Secret", "anvilmq-binding")["data"]


async def test_renewal_keeps_the_authority_and_the_pod(harness):
    await harness.set_broker(tls=AUTO)
    template, authority = pod_template(harness), read(harness, "anvilmq-binding", "ca.crt")
    for _ in range(4):
        harness.clock.advance(250 * DAY_MS)
        await harness.converge("Broker", "default")
        verify(harness)
    assert read(harness, "anvilmq-binding", "ca.crt") == authority
    assert pod_template(harness) == template


async def test_own_certificate_takes_precedence(harness):
    await harness.set_broker(tls=AUTO)
    data = tokens.encoded({"ca.crt": "own CA"})
    harness.api.put("Secret", {"metadata": {"name": "anvilmq-tls"}, "data": data})
    await harness.converge("Broker", "default")
    assert mounted_certificate(harness)["secretName"] == "anvilmq-tls"
    assert read(harness, "anvilmq-binding", "ca.crt") == "own CA"


@pytest.mark.parametrize(
    ("spec", "scheme"), [({}, "anvilmqs"), ({"tls": {"enabled": False}}, "anvilmq")]
)
async def test_default_of_the_chart_applies_unless_the_broker_declines(tmp_path, spec, scheme):
    async with running(tmp_path, tls=AUTO) as harness:
        await harness.set_broker(**spec)
        assert read(harness, "anvilmq-binding", "uri").startswith(f"{scheme}://")


async def test_secret_from_another_namespace_is_issued_again(harness):
    files = certificates.ensure({}, ["anvilmq.other.svc"], harness.clock.wall_ms())
    harness.api.put(
        "Secret", {"metadata": {"name": "anvilmq-auto-tls"}, "data": tokens.encoded(files)}
    )
    await harness.set_broker(tls=AUTO)
    verify(harness)


async def test_recreated_broker_keeps_its_authority(harness):
    await harness.set_broker(tls=AUTO)
    authority = read(harness, "anvilmq-binding", "ca.crt")
    await delete_broker(harness)
    await harness.set_broker(tls=AUTO)
    assert read(harness, "anvilmq-binding", "ca.crt") == authority


@pytest.mark.parametrize(
    ("first", "last", "is_kept"),
    [("Delete", "Delete", False), ("Retain", "Delete", False), ("Delete", "Retain", True)],
)
async def test_authority_is_deleted_together_with_the_data(harness, first, last, is_kept):
    await harness.set_broker(tls=AUTO, storage={"deletionPolicy": first})
    await harness.set_broker(tls=AUTO, storage={"deletionPolicy": last})
    await delete_broker(harness)
    assert harness.api.has("Secret", "anvilmq-auto-tls") is is_kept


async def test_documented_switch_works_for_a_broker_that_had_declined_tls(harness):
    guide = "docs/howto/secure-the-broker.md"
    (commands,) = snippets.read(guide, "### Switch a running broker", "## See who changed")
    patch = json.loads(re.search(r"--type merge -p '(.*)'", commands.text)[1])
    await harness.set_broker(tls={"enabled": False})
    await harness.set_broker(tls={"enabled": False} | patch["spec"]["tls"])
    assert read(harness, "anvilmq-binding", "uri") == "anvilmqs://anvilmq.shop.svc:50051"
