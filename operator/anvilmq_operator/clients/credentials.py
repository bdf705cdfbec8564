"""Loads the API server's address and credentials from a service account or a kubeconfig."""

import asyncio
import contextlib
import ssl
from pathlib import Path
from typing import Any, Protocol

import yaml
from yarl import URL

from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator.settings import Access


class Credentials(Protocol):
    """The address of the API server, and the credentials that are currently valid for it.

    Attributes:
        server: URL of the API server.
        proxy: The kubeconfig's proxy, which takes precedence over the environment's.
        tls: Provides the TLS context.
    """

    server: str
    proxy: str | None
    tls: TlsFiles

    async def headers(self) -> dict[str, str]:
        """Return the headers that authenticate the next request."""


def load(access: Access) -> Credentials:
    """Load the address and credentials. Raises SettingsInvalid if the kubeconfig is unusable."""
    if access.kubeconfig:
        return _Kubeconfig(access)
    return _ServiceAccount(access)


class TlsFiles:
    """Builds a TLS context from files, and rebuilds it when the CA file changes."""

    def __init__(
        self, ca_file: Path | None, cert_file: str | None = None, key_file: str | None = None
    ) -> None:
        self._ca_file = ca_file
        self._cert_file = cert_file
        self._key_file = key_file
        self._context: ssl.SSLContext | None = None
        self._loaded_ca: bytes | None = None

    def context(self) -> ssl.SSLContext:
        """Return the current context. Raises OSError if the files have never been usable."""
        try:
            ca = self._ca_file.read_bytes() if self._ca_file else None
            if self._context is None or ca != self._loaded_ca:
                self._context = self._build()
                self._loaded_ca = ca
        except OSError:
            # A file may be missing or incomplete while it is being replaced.
            if self._context is None:
                raise
        return self._context

    def _build(self) -> ssl.SSLContext:
        # This verifies the chain and host name. Python's default context also sets
        # VERIFY_X509_STRICT, which rejects the certificates of older clusters because they have no
        # key identifiers.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if self._ca_file:
            context.load_verify_locations(self._ca_file)
        else:
            context.load_default_certs()
        if self._cert_file:
            context.load_cert_chain(self._cert_file, self._key_file)
        return context


class _ServiceAccount:
    def __init__(self, access: Access) -> None:
        self.server = access.server
        self.proxy: str | None = None
        self.tls = TlsFiles(access.ca_file if access.server.startswith("https:") else None)
        self._token_file = access.token_file
        self._token = ""

    async def headers(self) -> dict[str, str]:
        # The kubelet renews the token about hourly. Reading it for every request is cheaper than
        # handling a 401. The file is in memory, so the read does not block.
        with contextlib.suppress(OSError):
            self._token = self._token_file.read_text(encoding="utf-8").strip()
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}


class _Kubeconfig:
    def __init__(self, access: Access) -> None:
        self._configuration = _read_kubeconfig(access)
        self._refreshing = asyncio.Lock()
        self.server: str = self._configuration.host
        self.proxy: str | None = self._configuration.proxy
        ca_file = self._configuration.ssl_ca_cert
        self.tls = TlsFiles(
            Path(ca_file) if ca_file else None,
            self._configuration.cert_file,
            self._configuration.key_file,
        )
        try:
            self.tls.context()
        except OSError as error:
            raise SettingsInvalid(
                [f"--kubeconfig: cannot load the certificates of {access.kubeconfig}: {error}"]
            ) from None

    async def headers(self) -> dict[str, str]:
        # If the token has expired, this runs the exec plugin and waits for it. The lock lets
        # concurrent requests share the new token.
        async with self._refreshing:
            authorization = await asyncio.to_thread(
                self._configuration.get_api_key_with_prefix, "BearerToken"
            )
        return {"Authorization": authorization} if authorization else {}


def _read_kubeconfig(access: Access) -> Any:
    # Deferred because the package uses a lot of memory, and a process in a pod does not need it.
    from kubernetes.client import Configuration
    from kubernetes.config import ConfigException, load_kube_config

    configuration = Configuration()
    load_file: Any = load_kube_config
    try:
        load_file(access.kubeconfig, access.context or None, configuration, persist_config=False)
        # aiohttp rejects a request that has both a token and a password in its URL.
        configuration.host = str(URL(configuration.host).with_user(None)).rstrip("/")
    except (
        ConfigException,
        OSError,
        TypeError,
        ValueError,
        AttributeError,
        yaml.YAMLError,
    ) as error:
        raise SettingsInvalid([f"--kubeconfig: cannot load {access.kubeconfig}: {error}"]) from None
    if configuration.tls_server_name or not configuration.verify_ssl:
        raise SettingsInvalid(
            [
                "--kubeconfig: remove tls-server-name and insecure-skip-tls-verify, which are not supported"
            ]
        )
    return configuration
