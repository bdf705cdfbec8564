"""A real broker reports a certificate whose renewal is late, until its file is replaced."""

import datetime as dt

from tests.support.broker_process import BrokerProcess
from tests.support.certificates import self_signed
from tests.support.waiting import wait_until


def write_certificate(path, days_left):
    end = dt.datetime.now(dt.UTC) + dt.timedelta(days=days_left)
    pair = self_signed("broker", "localhost", valid=(end - dt.timedelta(days=365), end))
    path.with_suffix(".new").write_bytes(b"".join(pair))
    path.with_suffix(".new").replace(path)
    return pair.certificate


def is_expiring(broker):
    return 'anvilmq_certificate_expiring{file="tls",process="gateway-0"} 1.0' in broker.get(
        "/metrics"
    )


def test_late_renewal_is_reported_until_the_certificate_is_renewed(tmp_path):
    pem = tmp_path / "tls.pem"
    write_certificate(pem, days_left=-1)
    settings = {
        "ANVILMQ_STORE": "memory",
        "ANVILMQ_TLS_CERT_FILE": str(pem),
        "ANVILMQ_TLS_KEY_FILE": str(pem),
    }
    with BrokerProcess(tmp_path, settings=settings) as broker:
        assert "certificate_expired" in broker.log.read_text()
        write_certificate(pem, days_left=3)
        wait_until(lambda: "certificate_expiring" in broker.log.read_text())
        assert is_expiring(broker)
        write_certificate(pem, days_left=300)
        wait_until(lambda: not is_expiring(broker))
