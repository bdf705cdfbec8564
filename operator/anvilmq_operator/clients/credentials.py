"""Loads the API server's address and credentials from a service account or a kubeconfig."""

from __future__ import annotations

import contextlib
import ssl
from typing import Any

import yaml
from kubernetes.client import ApiClient, Configuration
from kubernetes.config import ConfigException, load_kube_config

from anvilmq_common.settings import SettingsInvalid
from anvilmq_operator.settings import Access


def api_client(access: Access, connections: int) -> ApiClient:
    """Create the client for ordinary requests. Raises SettingsInvalid for a bad kubeconfig."""
    configuration = load(access)
    # Automatic retries could duplicate a write, and would occupy a request thread for several
    # timeouts.
    configuration.retries = 0
    configuration.connection_pool_maxsize = connections
    client = ApiClient(configuration)
    # urllib3 adds the CA file to the context for each connection, so it picks up a rotated CA.
    client.rest_client.pool_manager.connection_pool_kw.update(
        ssl_context=_tls_context(configuration), cert_file=None, key_file=None
    )
    return client


def for_watches(access: Access) -> tuple[str, str, ssl.SSLContext]:
    """Return the server URL, the Authorization header and the TLS context."""
    configuration = load(access)
    return (
        configuration.host,
        configuration.get_api_key_with_prefix("BearerToken") or "",
        stream_context(configuration),
    )


def stream_context(configuration: Configuration) -> ssl.SSLContext:
    """Return the TLS context for connections that do not go through the Kubernetes client."""
    context = _tls_context(configuration)
    if configuration.ssl_ca_cert:
        context.load_verify_locations(configuration.ssl_ca_cert)
    return context


def _tls_context(configuration: Configuration) -> ssl.SSLContext:
    # This verifies the chain and host name. Python's default context also sets
    # VERIFY_X509_STRICT, which rejects the certificates of older clusters because they have no key
    # identifiers.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if not configuration.ssl_ca_cert and configuration.host.startswith("https:"):
        context.load_default_certs()
    if configuration.cert_file:
        context.load_cert_chain(configuration.cert_file, configuration.key_file)
    return context


def load(access: Access) -> Configuration:
    """Load the address and credentials. Raises SettingsInvalid if the kubeconfig is unusable."""
    return _from_kubeconfig(access) if access.kubeconfig else _from_service_account(access)


def _from_kubeconfig(access: Access) -> Configuration:
    configuration = Configuration()
    load_file: Any = load_kube_config
    try:
        load_file(access.kubeconfig, access.context or None, configuration, persist_config=False)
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


def _from_service_account(access: Access) -> Configuration:
    configuration = Configuration(host=access.server)
    if access.server.startswith("https:"):
        configuration.ssl_ca_cert = str(access.ca_file)

    def read_token(into: Configuration) -> None:
        # The kubelet renews the token about hourly. Reading it for every request is cheaper than
        # handling a 401.
        with contextlib.suppress(OSError):
            into.api_key["BearerToken"] = access.token_file.read_text(encoding="utf-8").strip()

    configuration.api_key = {"BearerToken": ""}
    configuration.api_key_prefix = {"BearerToken": "Bearer"}
    configuration.refresh_api_key_hook = read_token  # type: ignore[assignment]
    return configuration
