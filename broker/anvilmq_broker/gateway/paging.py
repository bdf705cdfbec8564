"""Signed page tokens. Each holds a keyset position, and is valid only for its RPC and filter."""

import base64
import binascii
import hashlib
import hmac
from typing import Any, Final

import msgspec
from google.protobuf.message import Message

from anvilmq_broker.gateway.errors import page_token_invalid

_MAC_BYTES: Final = 16
_MAX_TOKEN: Final = 2_048


class Pages:
    """Encodes and verifies page tokens. The engine gives every gateway the same signing key."""

    def __init__(self, key: bytes) -> None:
        self._key = key

    def token(self, request: Message, after: Any) -> str:
        """Return the token for the page after position `after`, or "" if that is None."""
        if after is None:
            return ""
        position = msgspec.msgpack.encode(after)
        return base64.urlsafe_b64encode(self._mac(request, position) + position).decode()

    def position(self, request: Message, kind: type[Any]) -> Any:
        """Decode the request's page token into a position of type `kind`. Return None for the first
        page.

        Raises:
            Rejected: The token is malformed, or was issued for another broker, RPC or filter.
        """
        token: str = request.page_token  # type: ignore[attr-defined]
        if not token:
            return None
        try:
            if len(token) > _MAX_TOKEN:
                raise page_token_invalid()
            raw = base64.b64decode(token, altchars=b"-_", validate=True)
            mac, position = raw[:_MAC_BYTES], raw[_MAC_BYTES:]
            if not hmac.compare_digest(mac, self._mac(request, position)):
                raise page_token_invalid()
            return msgspec.msgpack.decode(position, type=kind)
        except binascii.Error, ValueError, msgspec.DecodeError:
            raise page_token_invalid() from None

    def _mac(self, request: Message, position: bytes) -> bytes:
        scope = type(request)()
        scope.CopyFrom(request)
        for field in ("page_token", "page_size", "limit", "scan_limit", "skip"):
            if field in request.DESCRIPTOR.fields_by_name:
                scope.ClearField(field)
        listing = msgspec.msgpack.encode(
            (request.DESCRIPTOR.full_name, scope.SerializeToString(deterministic=True))
        )
        # msgpack is self-delimiting, so the concatenation is unambiguous.
        text = listing + position
        return hmac.digest(self._key, text, hashlib.sha256)[:_MAC_BYTES]
