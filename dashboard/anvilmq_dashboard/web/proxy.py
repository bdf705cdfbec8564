"""Accepts a broker token from an authenticating proxy."""

from __future__ import annotations

import ipaddress
from collections.abc import Sequence
from typing import NamedTuple

from starlette.requests import Request


class TrustedProxy(NamedTuple):
    """The addresses of the proxy, and the header in which it sends each user's token."""

    networks: Sequence[ipaddress.IPv4Network | ipaddress.IPv6Network] = ()
    header: str = "authorization"

    def token_of(self, request: Request) -> str:
        """Return the token of a request that comes directly from the proxy, or an empty string."""
        if not self.networks or request.client is None:
            return ""
        address = ipaddress.ip_address(request.client.host)
        address = getattr(address, "ipv4_mapped", None) or address
        token = request.headers.get(self.header, "").removeprefix("Bearer ").strip()
        trusted = any(address in network for network in self.networks)
        return token if trusted and token.isascii() and token.isprintable() else ""
