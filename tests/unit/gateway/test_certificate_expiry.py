"""The expiry of certificates, and a gateway's load."""

from datetime import UTC, datetime, timedelta

import pytest
import structlog.testing

from anvilmq_broker.gateway.certificates import Certificates
from anvilmq_broker.gateway.cpu_load import CpuLoad
from anvilmq_common import certificate_dates
from tests.support.certificates import self_signed
from tests.support.clock import START_MS

NOW = datetime.fromtimestamp(START_MS / 1_000, UTC)
DAY = timedelta(days=1)
DAY_MS = 86_400_000


def issue(start, end):
    return self_signed("broker", "localhost", valid=(start, end)).certificate


@pytest.mark.parametrize("year", [1999, 2030, 2049, 2050, 2126])
def test_expiry_is_the_time_that_the_issuer_wrote(year):
    end = datetime(year, 12, 31, 23, 59, 58, tzinfo=UTC)
    assert (
        certificate_dates.of_chain(issue(end - DAY, end)).expires_at_ms == end.timestamp() * 1_000
    )


@pytest.mark.parametrize(
    ("lifetime_days", "warning_hours"), [(1, 4), (6, 24), (90, 14 * 24), (3_650, 14 * 24)]
)
def test_warning_starts_after_the_usual_renewal_at_a_third_of_the_lifetime(
    lifetime_days, warning_hours
):
    expiry = certificate_dates.of_chain(issue(NOW, NOW + lifetime_days * DAY))
    assert expiry.expires_at_ms - expiry.warn_at_ms == warning_hours * 3_600_000


def test_chain_ends_with_its_first_certificate_and_a_bundle_with_its_last():
    pem = issue(NOW, NOW + 30 * DAY) + issue(NOW, NOW + 2 * DAY) + issue(NOW, NOW + 9 * DAY)
    assert certificate_dates.of_chain(pem).expires_at_ms == START_MS + 2 * DAY_MS
    assert certificate_dates.of_authorities(pem).expires_at_ms == START_MS + 30 * DAY_MS


def test_unrelated_authority_does_not_hide_the_expiry_of_the_issuer():
    issuer = issue(NOW, NOW + 5 * DAY)
    unrelated = self_signed("other", "localhost", valid=(NOW, NOW + 900 * DAY)).certificate
    expiry = certificate_dates.of_authorities(unrelated + issuer, chain=issuer)
    assert expiry.expires_at_ms == START_MS + 5 * DAY_MS
    renewed = issue(NOW, NOW + 30 * DAY)
    expiry = certificate_dates.of_authorities(unrelated + issuer + renewed, chain=issuer)
    assert expiry.expires_at_ms == START_MS + 30 * DAY_MS
    expiry = certificate_dates.of_authorities(unrelated, chain=issuer)
    assert expiry.expires_at_ms == START_MS + 900 * DAY_MS


@pytest.mark.parametrize("text", [b"", b"AAAA", b"MAA=", b"not base64"])
def test_damaged_certificate_has_no_expiry(text):
    assert (
        certificate_dates.of_chain(
            b"-----BEGIN CERTIFICATE-----\n%s\n-----END CERTIFICATE-----" % text
        )
        is None
    )


def test_late_renewal_is_logged_and_exported_until_the_file_is_replaced(clock):
    certificates = Certificates(clock)
    files = {
        "link": [issue(NOW, NOW + 90 * DAY), b"key", issue(NOW, NOW + 900 * DAY)],
        "tokens": [b"tokens"],
    }

    def after(days):
        clock.advance(round(days * DAY_MS))
        with structlog.testing.capture_logs() as logs:
            certificates.update(dict(files))
        _, expiring = certificates.snapshot("gateway-0")
        return [log["event"] for log in logs], [
            sample.labels[0] for sample in expiring.samples if sample.value
        ]

    assert after(75) == ([], [])
    assert after(2) == (["certificate_expiring"], ["link"])
    assert after(0.1) == ([], ["link"])
    assert after(13) == (["certificate_expired"], ["link"])
    files["link"] = [issue(NOW + 90 * DAY, NOW + 180 * DAY), *files["link"][1:]]
    assert after(1) == ([], [])
    assert list(certificates.expiries) == ["link", "link_ca"]


def test_peak_load_is_the_busiest_whole_minute_of_the_last_hour():
    load = CpuLoad()
    load.record(0, 0)
    load.record(1_000, 1_000)
    assert load.peak == 0
    load.record(60_000, 54_000)
    assert load.peak == 0.9
    for minute in range(2, 62):
        load.record(minute * 60_000, 54_000 + (minute - 1) * 6_000)
    assert load.peak == 0.1
