"""TLS credentials that reload when their files change, so that a renewal needs no restart."""

import ssl
from pathlib import Path
from typing import Final

import grpc
import msgspec

from anvilmq_broker.ipc.reloaded_files import Contents, Kind, ReloadedFiles, load_pem

_FILES: Final = Kind("tls", "tls_files_reloaded", "tls_files_unreadable")


class TlsFiles(msgspec.Struct, frozen=True):
    """Paths of the PEM files. With `client_ca`, clients need a certificate signed by that CA."""

    cert: Path
    key: Path
    client_ca: Path | None = None

    @property
    def paths(self) -> tuple[Path, ...]:
        """The paths of all configured files."""
        return (
            (self.cert, self.key)
            if self.client_ca is None
            else (self.cert, self.key, self.client_ca)
        )


class TlsInvalid(Exception):
    """The TLS files are unreadable or invalid, or the key does not match the certificate."""


def credentials(files: TlsFiles, reloaded: ReloadedFiles | None = None) -> grpc.ServerCredentials:
    """Create server credentials that check the files for changes on each new connection.

    Raises:
        TlsInvalid: The files cannot be loaded.
    """
    try:
        certificate = (reloaded or ReloadedFiles()).watch(_FILES, files.paths, _parse)
    except OSError as error:
        raise TlsInvalid(
            f"{error}; check ANVILMQ_TLS_CERT_FILE, ANVILMQ_TLS_KEY_FILE and ANVILMQ_TLS_CLIENT_CA_FILE"
        ) from error
    in_use = certificate.current()

    def fetch() -> grpc.ServerCertificateConfiguration | None:
        # gRPC calls this from its own threads on each handshake. None tells it to keep the current
        # certificate.
        nonlocal in_use
        previous, in_use = in_use, certificate.current()
        return None if in_use is previous else in_use

    return grpc.dynamic_ssl_server_credentials(
        in_use,
        fetch,  # type: ignore[arg-type]  # The type stubs do not allow None.
        require_client_authentication=files.client_ca is not None,
    )


def _parse(contents: Contents) -> grpc.ServerCertificateConfiguration:
    # gRPC would accept an invalid certificate or key, and then fail every handshake.
    load_pem(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), *contents)
    cert, key, *roots = contents
    return grpc.ssl_server_certificate_configuration(
        [(key, cert)], root_certificates=roots[0] if roots else None
    )
