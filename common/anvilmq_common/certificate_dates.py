"""Reads when certificates expire.

The ssl module reports dates only for a peer, and `cryptography` would add to every gateway's
memory.
"""

import base64
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Final, NamedTuple

MAX_WARNING_MS: Final = 14 * 86_400_000
_WARNING_SHARE: Final = 6
"""Issuers usually renew when a third of the lifetime is left, so a sixth means that they are late.
"""
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)
_VERSION_TAG: Final = 0xA0
_UTC_TIME_TAG: Final = 0x17
_LONG_LENGTH: Final = 0x80


class Expiry(NamedTuple):
    """When a certificate expires, and from when its renewal is overdue."""

    expires_at_ms: int
    warn_at_ms: int


class _Certificate(NamedTuple):
    """The expiry of a certificate, and its encoded names."""

    expiry: Expiry
    issuer: bytes
    subject: bytes


def of_chain(pem: bytes) -> Expiry | None:
    """Return the first expiry in a chain, which needs all of its certificates."""
    return min((certificate.expiry for certificate in _read_all(pem)), default=None)


def of_authorities(pem: bytes, chain: bytes = b"") -> Expiry | None:
    """Return the last expiry of a bundle, which often keeps authorities that have been replaced.

    If the bundle has issuers of the certificates in `chain`, only those count.
    """
    authorities = list(_read_all(pem))
    names = {certificate.issuer for certificate in _read_all(chain)}
    issuers = [authority for authority in authorities if authority.subject in names]
    return max((authority.expiry for authority in issuers or authorities), default=None)


def _read_all(pem: bytes) -> Iterator[_Certificate]:
    for text in _PEM.findall(pem):
        try:
            yield _read(base64.b64decode(text))
        except ValueError, IndexError:
            continue  # OpenSSL decides whether a file is usable.


def _read(der: bytes) -> _Certificate:
    """Read a certificate in the format of RFC 5280, section 4.1."""
    _, certificate = _elements(der)[0]
    _, signed_part = _elements(certificate)[0]
    fields = [content for tag, content in _elements(signed_part) if tag != _VERSION_TAG]
    _serial, _algorithm, issuer, validity, subject, *_ = fields
    start_ms, end_ms = (_time_ms(*bound) for bound in _elements(validity))
    warning_ms = min(MAX_WARNING_MS, (end_ms - start_ms) // _WARNING_SHARE)
    return _Certificate(Expiry(end_ms, end_ms - warning_ms), issuer, subject)


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Split DER data into the tag and the content of each element."""
    elements = []
    while der:
        tag, length, start = der[0], der[1], 2
        if length >= _LONG_LENGTH:
            start += length - _LONG_LENGTH
            length = int.from_bytes(der[2:start], "big")
        elements.append((tag, der[start : start + length]))
        der = der[start + length :]
    return elements


def _time_ms(tag: int, content: bytes) -> int:
    text = content.decode("ascii")
    if tag == _UTC_TIME_TAG:  # Its years have two digits, and run from 1950 to 2049.
        text = ("19" if text >= "50" else "20") + text
    return int(datetime.strptime(text, "%Y%m%d%H%M%SZ").replace(tzinfo=UTC).timestamp()) * 1_000
