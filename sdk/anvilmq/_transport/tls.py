"""Loads the trusted root certificates and the client certificate."""

import contextlib
import importlib.util
import re
import ssl
from pathlib import Path
from typing import Final, NamedTuple

from anvilmq import errors
from anvilmq._transport.settings import Settings

_CERTIFICATE: Final = re.compile(
    rb"-----BEGIN ((?:TRUSTED )?CERTIFICATE)-----[\w\s+/=]+-----END \1-----"
)


class Credentials(NamedTuple):
    """The same credentials as an SSL context for grpclib and as PEM data for grpcio."""

    context: ssl.SSLContext
    roots: bytes
    key: bytes | None = None
    certificate: bytes | None = None


def load(settings: Settings) -> Credentials:
    """Read and validate the files. grpcio accepts invalid ones, and then fails to connect without
    an explanation.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.set_alpn_protocols(["h2"])
    bundle = (
        _default_roots() if settings.ca_file is None else _read("ANVILMQ_CA_FILE", settings.ca_file)
    )
    # Bundles can contain duplicates and non-ASCII comments.
    roots = b"\n".join(dict.fromkeys(match[0] for match in _CERTIFICATE.finditer(bundle)))
    try:
        context.load_verify_locations(cadata=roots.decode())
    except (ssl.SSLError, ValueError) as error:
        source = settings.ca_file or "the system trust store"
        raise errors.SettingInvalid(
            "ANVILMQ_CA_FILE", f"{source} does not contain a PEM certificate"
        ) from error
    if (cert_file := settings.client_cert_file) is None:
        return Credentials(context, roots)
    key_file = settings.client_key_file or cert_file
    certificate, key = (
        _read("ANVILMQ_CLIENT_CERT_FILE", cert_file),
        _read("ANVILMQ_CLIENT_KEY_FILE", key_file),
    )
    if not _CERTIFICATE.search(certificate):
        raise errors.SettingInvalid(
            "ANVILMQ_CLIENT_CERT_FILE", f"{cert_file} does not contain a PEM certificate"
        )
    try:
        # The empty password stops OpenSSL from prompting on the terminal.
        context.load_cert_chain(cert_file, key_file, password="")
    except OSError as error:
        raise errors.SettingInvalid(
            "ANVILMQ_CLIENT_KEY_FILE",
            f"{key_file} must contain the unencrypted PEM private key for {cert_file}",
        ) from error
    return Credentials(context, roots, key, certificate)


def _default_roots() -> bytes:
    """Return the system's roots, and grpcio's public roots for images that have none."""
    paths = ssl.get_default_verify_paths()
    files = [Path(paths.cafile)] if paths.cafile else []
    if paths.capath:
        # OpenSSL trusts only the files that are named after a subject hash.
        files += Path(paths.capath).glob("????????.[0-9]")
    if (grpcio := importlib.util.find_spec("grpc")) and grpcio.origin:
        files.append(Path(grpcio.origin).parent / "_cython/_credentials/roots.pem")
    bundles = []
    for file in files:
        with contextlib.suppress(OSError):
            bundles.append(file.read_bytes())
    return b"\n".join(bundles)


def _read(setting: str, file: Path) -> bytes:
    try:
        return file.read_bytes()
    except OSError as error:
        raise errors.SettingInvalid(setting, f"cannot be read: {error}") from error
