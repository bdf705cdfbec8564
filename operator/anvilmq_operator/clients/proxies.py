"""Chooses the HTTP proxy for requests to the API server."""

import contextlib
import ipaddress
import urllib.request

from yarl import URL

from anvilmq_common.settings import SettingsInvalid


def proxy_for(server: str, configured_proxy: str | None) -> URL | None:
    """Return the proxy for a server, or None to connect directly.

    aiohttp's `trust_env` is not enough, because it ignores address ranges in NO_PROXY. Clusters
    usually exempt their API server with such a range.

    Args:
        server: URL of the API server.
        configured_proxy: A proxy that takes precedence over HTTPS_PROXY and ALL_PROXY.

    Raises:
        SettingsInvalid: The proxy is not a valid HTTP or HTTPS URL.
    """
    url = URL(server)
    variables = urllib.request.getproxies_environment()
    proxy = configured_proxy or variables.get(url.scheme) or variables.get("all")
    if not proxy:
        return None
    exemptions = variables.get("no", "").split(",")
    if any(_is_exempt(url, exemption.strip()) for exemption in exemptions):
        return None
    if "://" not in proxy:
        proxy = f"http://{proxy}"
    with contextlib.suppress(ValueError):
        # Proxy passwords are not supported, and aiohttp would include one in its error messages.
        proxy_url = URL(proxy).with_user(None)
        if proxy_url.scheme in ("http", "https"):
            return proxy_url
    raise SettingsInvalid(
        ["HTTPS_PROXY, ALL_PROXY or proxy-url: must be a URL such as http://proxy:3128"]
    )


def _is_exempt(url: URL, exemption: str) -> bool:
    """Return whether an entry of NO_PROXY, which is a name or an address range, covers the URL."""
    try:
        address = ipaddress.ip_address(url.host or "")
        return address in ipaddress.ip_network(exemption, strict=False)
    except ValueError:
        host_and_port = f"{url.host_subcomponent}:{url.port}"
        return bool(
            urllib.request.proxy_bypass_environment(host_and_port, {"no": exemption})  # type: ignore[attr-defined]
        )
