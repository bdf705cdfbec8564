"""Scoping of client-chosen IDs to the authenticated identity.

The gateway appends a tag for the caller's identity to each producer ID and worker ID, so two
identities that choose the same ID never share a replayed response, a session or a lease. Claim IDs
need no tag because they are looked up together with the worker ID. Call `unscoped` wherever an ID
is shown to users.

IDs stored without authentication, or by a release that did not scope them, have no tag. Lookups
fall back to that form, so a request that is retried across an upgrade is not executed twice.
"""

import hashlib
from typing import Final

# Clients cannot send control characters in an ID. This one also sorts first, so scoping preserves
# the order of IDs.
_SEPARATOR: Final = "\x1f"


def identity_tag(identity: str) -> str:
    """Return the suffix that scopes an ID to an identity. It is stored, so keep its format."""
    return _SEPARATOR + hashlib.sha256(identity.encode(errors="surrogatepass")).hexdigest()[:16]


def unscoped(client_id: str) -> str:
    """Return an ID as the client sent it."""
    return client_id.partition(_SEPARATOR)[0]
