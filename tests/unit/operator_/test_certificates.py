"""Certificates for connections between replicas, checked with real TLS handshakes."""

import contextlib
import ssl
import time

import pytest

from anvilmq_operator import certificates

DAY_MS = 86_400_000
NOW = int(time.time() * 1_000)
HOSTS = certificates.REPLICA_HOSTS


def handshake(directory, server_files, client_files):
    def context(protocol, files):
        (directory / "pair.pem").write_text(files["tls.key"] + files["tls.crt"])
        result = ssl.SSLContext(protocol)
        result.load_cert_chain(directory / "pair.pem")
        result.load_verify_locations(cadata=files["ca.crt"])
        result.verify_mode = ssl.CERT_REQUIRED
        result.verify_flags |= ssl.VERIFY_X509_STRICT
        return result

    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = context(ssl.PROTOCOL_TLS_SERVER, server_files).wrap_bio(up, down, server_side=True)
    client = context(ssl.PROTOCOL_TLS_CLIENT, client_files).wrap_bio(
        down, up, server_hostname=HOSTS[0]
    )
    for side in (client, server) * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            side.do_handshake()
    assert server.getpeercert()


def test_old_and_renewed_certificates_trust_each_other(tmp_path):
    old = certificates.ensure({}, HOSTS, NOW - 250 * DAY_MS)
    assert certificates.ensure(old, HOSTS, NOW - 10 * DAY_MS) == old
    new = certificates.ensure(old, HOSTS, NOW)
    assert new["tls.key"] != old["tls.key"]
    handshake(tmp_path, old, new)
    handshake(tmp_path, new, old)


def test_certificate_of_another_broker_is_rejected(tmp_path):
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(
            tmp_path, certificates.ensure({}, HOSTS, NOW), certificates.ensure({}, HOSTS, NOW)
        )


@pytest.mark.parametrize("name", certificates.FILES)
def test_damaged_or_mismatched_file_is_replaced(tmp_path, name):
    for content in ("damaged", certificates.ensure({}, HOSTS, NOW)[name]):
        repaired = certificates.ensure(
            certificates.ensure({}, HOSTS, NOW) | {name: content}, HOSTS, NOW
        )
        handshake(tmp_path, repaired, repaired)
