"""Accepts a broker token, or a user's groups, from an authenticating proxy."""

import ipaddress
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from starlette.exceptions import HTTPException
from starlette.requests import Request


class TrustedProxy(NamedTuple):
    """The addresses of the proxy, and how it identifies each user.

    Attributes:
        header: The header that holds the user's own token.
        groups_header: The header that lists the user's groups, separated by commas. It is used
            instead of `header` if there are `group_tokens`.
        group_tokens: Each group and the file that holds its token. The first of the user's groups
            in this list applies.
    """

    networks: Sequence[ipaddress.IPv4Network | ipaddress.IPv6Network] = ()
    header: str = "authorization"
    groups_header: str = "x-forwarded-groups"
    group_tokens: Sequence[tuple[str, Path]] = ()

    def token_of(self, request: Request) -> str:
        """Return the token of a request that comes directly from the proxy, or an empty string."""
        if not self._is_sender(request):
            return ""
        token = (
            self._group_token(request)
            if self.group_tokens
            else request.headers.get(self.header, "")
        )
        token = token.removeprefix("Bearer ").strip()
        return token if token.isascii() and token.isprintable() else ""

    def user_of(self, request: Request) -> str:
        """Return the user's name for the audit log, or "" unless the proxy sent the request."""
        user = request.headers.get("x-forwarded-user", "") if self._is_sender(request) else ""
        return user.encode("latin-1").decode(errors="replace")

    def _is_sender(self, request: Request) -> bool:
        if not self.networks or request.client is None:
            return False
        address = ipaddress.ip_address(request.client.host)
        address = getattr(address, "ipv4_mapped", None) or address
        return any(address in network for network in self.networks)

    def _group_token(self, request: Request) -> str:
        groups = {
            name.strip()
            for value in request.headers.getlist(self.groups_header)
            for name in value.split(",")
        }
        for group, path in self.group_tokens:
            if group in groups:
                try:
                    # The file is read each time, so that a rotated token applies without a restart.
                    return path.read_text(encoding="utf-8", errors="replace")
                except OSError as error:
                    raise HTTPException(
                        500, f"Cannot read the token of group {group}: {error.strerror}."
                    ) from error
        return ""
