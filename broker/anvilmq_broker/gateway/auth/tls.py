"""TLS credentials that reload when their files change, so renewing a certificate needs no restart."""

from __future__ import annotations

import ssl
from pathlib import Path
from typing import Final

import grpc
import msgspec
import structlog

log: Final = structlog.get_logger()


class TlsFiles(msgspec.Struct, frozen=True):
    """Paths of the PEM files. If `client_ca` is set, clients must present a certificate signed by that CA."""

    cert: Path
    key: Path
    client_ca: Path | None = None

    @property
    def paths(self) -> tuple[Path, ...]:
        """The paths of all configured files."""
        return (self.cert, self.key) if self.client_ca is None else (self.cert, self.key, self.client_ca)


class TlsInvalid(Exception):
    """The TLS files are unreadable or invalid, or the key does not match the certificate."""


def credentials(files: TlsFiles) -> grpc.ServerCredentials:
    """Create server credentials that check the files for changes on each new connection.

    Raises:
        TlsInvalid: The files cannot be loaded.
    """
    try:
        reloader = _CertificateReloader(files)
    except OSError as error:
        raise TlsInvalid(
            f"{error}; check ANVILMQ_TLS_CERT_FILE, ANVILMQ_TLS_KEY_FILE and ANVILMQ_TLS_CLIENT_CA_FILE"
        ) from error
    return grpc.dynamic_ssl_server_credentials(
        reloader.configuration,
        # The type stubs do not allow None, which tells gRPC to keep the current certificate.
        reloader.reload_if_changed,  # type: ignore[arg-type]
        require_client_authentication=files.client_ca is not None,
    )


class _CertificateReloader:
    """Tracks the certificate files. gRPC calls `reload_if_changed` from its own threads on each handshake."""

    def __init__(self, files: TlsFiles) -> None:
        self._files = files
        self._seen = self._state()
        self.configuration = self._read()

    def reload_if_changed(self) -> grpc.ServerCertificateConfiguration | None:
        """Return a new configuration if a file has changed, or None to keep the current one."""
        try:
            if (state := self._state()) == self._seen:
                return None
            configuration = self._read()
        except OSError as error:
            # A renewal may be in progress. The next handshake tries again.
            log.warning("tls_files_unreadable", error=str(error))
            return None
        self._seen = state
        log.info("tls_files_reloaded", path=str(self._files.cert))
        return configuration

    def _state(self) -> list[tuple[int, int, int]]:
        stats = [path.stat() for path in self._files.paths]
        return [(stat.st_mtime_ns, stat.st_size, stat.st_ino) for stat in stats]

    def _read(self) -> grpc.ServerCertificateConfiguration:
        files = self._files
        pair = (files.key.read_bytes(), files.cert.read_bytes())
        roots = files.client_ca.read_bytes() if files.client_ca is not None else None
        _check(files)
        return grpc.ssl_server_certificate_configuration([pair], root_certificates=roots)


def _check(files: TlsFiles) -> None:
    """Raise SSLError for an invalid certificate or key. gRPC would accept it and then fail every handshake."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    # The empty password stops OpenSSL from prompting on the terminal for an encrypted key.
    context.load_cert_chain(files.cert, files.key, password="")
    if files.client_ca is not None:
        context.load_verify_locations(files.client_ca)
