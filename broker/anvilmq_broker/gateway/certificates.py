"""Reports the expiry of the certificates that a gateway uses, in its metrics and its log."""

from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

import structlog

from anvilmq_broker.clock import Clock
from anvilmq_broker.ipc.reloaded_files import Contents
from anvilmq_broker.metrics import Gauge, Snapshot
from anvilmq_common import certificate_dates
from anvilmq_common.certificate_dates import Expiry

log: Final = structlog.get_logger()

_LOG_INTERVAL_MS: Final = 6 * 3_600_000
_Reader = Callable[[bytes], Expiry | None]
_CERTIFICATES: Final[dict[str, tuple[str, int, _Reader]]] = {
    "tls": ("tls", 0, certificate_dates.of_chain),
    "tls_client_ca": ("tls", 2, certificate_dates.of_authorities),
    "link": ("link", 0, certificate_dates.of_chain),
    "link_ca": ("link", 2, certificate_dates.of_authorities),
}
"""For each certificate, its set of reloaded files, its position in that set, and how to read it."""


class Certificates:
    """The expiry of each certificate in use.

    Attributes:
        expiries: The expiry by the certificate's name, which is also its metric label.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._files: Mapping[str, Contents] = {}
        self._next_log_ms: dict[tuple[str, str], float] = {}
        self.expiries: dict[str, Expiry] = {}

    def update(self, files: Mapping[str, Contents]) -> None:
        """Read the files if they changed, and log each certificate whose renewal is overdue."""
        if files != self._files:
            self._files = files
            self.expiries = _read(files)
            self._next_log_ms.clear()
        now_ms = self._clock.wall_ms()
        for name, expiry in self.expiries.items():
            if now_ms >= expiry.expires_at_ms:
                self._log("certificate_expired", name, "it has expired, so new connections fail")
            elif now_ms >= expiry.warn_at_ms:
                self._log("certificate_expiring", name, "it expires soon")

    def snapshot(self, process: str) -> Snapshot:
        """Return the metrics of the certificates."""
        times = Gauge(
            "anvilmq_certificate_expiry_timestamp_seconds",
            "Unix time at which a certificate expires. The file is `tls`, `tls_client_ca`, `link` or `link_ca`.",
            "file",
            "process",
        )
        expiring = Gauge(
            "anvilmq_certificate_expiring",
            "1 if a certificate has less than 14 days and less than a sixth of its lifetime left.",
            "file",
            "process",
        )
        for name, expiry in self.expiries.items():
            times.set(expiry.expires_at_ms / 1_000, (name, process))
            expiring.set(self._clock.wall_ms() >= expiry.warn_at_ms, (name, process))
        return [times.family(), expiring.family()]

    def _log(self, event: str, name: str, problem: str) -> None:
        now_ms = self._clock.monotonic_ms()
        if now_ms < self._next_log_ms.get((event, name), now_ms):
            return
        self._next_log_ms[event, name] = now_ms + _LOG_INTERVAL_MS
        expires_at = datetime.fromtimestamp(self.expiries[name].expires_at_ms / 1_000, UTC)
        text = f"renew the certificate, because {problem}"
        log.warning(event, file=name, expires_at=expires_at.isoformat(), text=text)


def _read(files: Mapping[str, Contents]) -> dict[str, Expiry]:
    expiries = {}
    for name, (kind, position, read) in _CERTIFICATES.items():
        contents = files.get(kind, [])
        expiry = read(contents[position]) if position < len(contents) else None
        if expiry is not None:
            expiries[name] = expiry
    return expiries
