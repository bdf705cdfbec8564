"""Mutual TLS connections between replicas.

After the handshake, the client sends one line that selects a service. The certificate files are
checked for each connection, so renewing them needs no restart.
"""

import asyncio
import socket
import ssl
from contextlib import suppress
from pathlib import Path
from typing import Final

from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.ipc.reloaded_files import Contents, Kind, ReloadedFiles, load_pem

REPLICA_DNS_NAME: Final = "anvilmq-replica"
"""Both sides require this name, because a link bypasses token checks and the CA may issue other
certificates too.
"""
ENGINE_REQUEST: Final = b"engine\n"
"""Selects the engine. The rest of the connection carries the frames of `link`."""
CONNECT_TIMEOUT_S: Final = 5.0
_FILES: Final = Kind("link", "link_files_reloaded", "link_files_unusable")
_TCP_OPTIONS: Final = {
    "TCP_NODELAY": 1,
    "TCP_KEEPIDLE": 2,
    "TCP_KEEPINTVL": 1,
    "TCP_USER_TIMEOUT": 10_000,
}


class Credentials:
    """The link's certificate, key and certificate authority. Call `load` before `context`."""

    def __init__(self, cert_file: str, key_file: str, ca_file: str) -> None:
        self._paths = [Path(cert_file), Path(key_file), Path(ca_file)]

    def load(self, files: ReloadedFiles) -> None:
        """Read the files, and raise StartupError if two replicas could not connect with them."""
        try:
            self._contexts = files.watch(_FILES, self._paths, _parse)
        except OSError as error:
            raise StartupError(
                "link_tls_invalid",
                f"cannot use ANVILMQ_LINK_CERT_FILE ({error}): it must match ANVILMQ_LINK_KEY_FILE, be signed by "
                f"ANVILMQ_LINK_CA_FILE, and be valid for the DNS name {REPLICA_DNS_NAME} as both server and client",
            ) from error

    def context(self, *, server: bool = False) -> ssl.SSLContext:
        """Return a context for the last valid version of the files."""
        return self._contexts.current()[server]


def create_context(contents: Contents, *, server: bool = False) -> ssl.SSLContext:
    """Create a context from a certificate, its key and the trusted authorities. Raises SSLError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_mode = ssl.CERT_REQUIRED
    context.hostname_checks_common_name = False
    load_pem(context, *contents)
    return context


def _parse(contents: Contents) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return the client and server contexts, after checking them with a handshake in memory."""
    contexts = create_context(contents), create_context(contents, server=True)
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = contexts[0].wrap_bio(to_client, to_server, server_hostname=REPLICA_DNS_NAME)
    server = contexts[1].wrap_bio(to_server, to_client, server_side=True)
    for side in (client, server) * 3:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return contexts


def detect_dead_peer(transport: asyncio.BaseTransport) -> None:
    """Have the kernel close the connection about ten seconds after the other node disappears."""
    sock = transport.get_extra_info("socket")
    if sock is None:
        raise ConnectionResetError("the other replica closed the connection")
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for name, value in _TCP_OPTIONS.items():
        if hasattr(socket, name):
            sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
