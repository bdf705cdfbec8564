"""Renders a Broker's Secrets and rotates their tokens.

The broker reads `tokens.yaml` from the `anvilmq-admin` Secret. A new token is added to that file
first, and is published to clients only after the broker accepts it. The operator changes only its
own tokens in the file.
"""

import base64
import contextlib
import hmac
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_common import tokens_file
from anvilmq_common.tokens_file import Grant, TokenEntry, TokensInvalid
from anvilmq_operator import model
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import names as n

FILE: Final = "tokens.yaml"
_ADMIN: Final = "admin"
_BINDING: Final = "binding"
_VIEWER: Final = "anvilmq-viewer"
_PREVIOUS: Final = "-previous"
_SCOPES: Final[Mapping[str, tuple[str, ...]]] = {
    _ADMIN: ("produce", "work", "read", "operate", "admin"),
    _BINDING: ("produce", "work", "read"),
    _VIEWER: ("read",),
}


class NewTokens(msgspec.Struct, frozen=True):
    """Newly generated tokens, to be used if a token is missing or is being rotated."""

    admin: str
    binding: str


class Tokens(msgspec.Struct, frozen=True):
    """Desired contents of the two Secrets.

    Attributes:
        file: Contents of tokens.yaml.
        admin: Published token for the operator and administrators.
        binding: Published token for applications.
        rotated: Value of the most recently applied rotation annotation.
        configured: Whether the Broker has a spec, which a default Broker must not replace.
        next_admin: Admin token that is in the file but not yet published, if any.
        next_binding: Application token that is in the file but not yet published, if any.
    """

    file: str
    admin: str
    binding: str
    rotated: str = ""
    next_admin: str = ""
    next_binding: str = ""
    configured: bool = False

    @property
    def is_rotating(self) -> bool:
        """Whether new tokens are waiting to be published."""
        return bool(self.next_binding)

    def published(self) -> Tokens:
        """Return a copy in which the new tokens are published."""
        return msgspec.structs.replace(
            self, admin=self.next_admin, binding=self.next_binding, next_admin="", next_binding=""
        )

    def __repr__(self) -> str:
        return f"Tokens(rotated={self.rotated!r}, is_rotating={self.is_rotating})"


def decide(
    admin_secret: Mapping[str, Any] | None,
    binding_secret: Mapping[str, Any] | None,
    rotation: str,
    fresh: NewTokens,
) -> Tokens:
    """Decide which tokens go into the broker's file, and which the two Secrets publish.

    The admin token is for the operator, and the binding token is for applications. Existing ones
    are kept, and missing ones are taken from `fresh`. `rotation` is the value of the Broker's
    rotate-token annotation. A new value replaces both tokens, but the previous ones remain valid
    until the next rotation.

    Raises:
        TokensInvalid: The existing file is invalid, and replacing it would discard the user's
            entries.
    """
    entries = _read(admin_secret)
    in_file = _managed_tokens(entries)
    published_admin = decoded(admin_secret, "token")
    published_binding = decoded(binding_secret, "token")
    admin = in_file.get(_ADMIN) or published_admin or fresh.admin
    binding = in_file.get(_BINDING) or published_binding or fresh.binding
    previous = {
        name: in_file[name]
        for name in (_ADMIN + _PREVIOUS, _BINDING + _PREVIOUS)
        if name in in_file
    }

    metadata = (admin_secret or {}).get("metadata") or {}
    last_rotation = metadata.get("annotations", {}).get(model.ROTATED, "")
    is_rotation_requested = bool(rotation) and rotation != last_rotation
    if admin_secret is not None and is_rotation_requested:
        previous = {_ADMIN + _PREVIOUS: admin, _BINDING + _PREVIOUS: binding}
        admin = fresh.admin
        binding = fresh.binding
    rotated = rotation or last_rotation

    desired = _with_viewer_tokens({_ADMIN: admin, _BINDING: binding, **previous})
    file = _updated_file(decoded(admin_secret, FILE), entries, desired)
    is_already_published = admin == published_admin and binding == published_binding
    # Without a published binding token, no client can be locked out, so publish immediately.
    if is_already_published or not published_binding:
        return Tokens(file, admin, binding, rotated)
    # Keep publishing the old tokens until the broker accepts the new ones.
    return Tokens(
        file,
        admin=published_admin or admin,
        binding=published_binding,
        rotated=rotated,
        next_admin=admin,
        next_binding=binding,
    )


def admin(names: n.Names, broker: EffectiveBroker, tokens: Tokens) -> dict[str, Any]:
    """Render the Secret that contains the admin token and the broker's token file. It is kept as
    long as the data.
    """
    rotated = {model.ROTATED: tokens.rotated} if tokens.rotated else {}
    metadata = names.metadata(
        n.ADMIN, annotations={model.CONFIGURED: str(tokens.configured).lower(), **rotated}
    )
    if broker.spec.storage.outlives_broker:
        del metadata["ownerReferences"]
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": metadata,
        "type": "Opaque",
        "data": encoded({"token": tokens.admin, FILE: tokens.file}),
    }


def is_from_configured_broker(admin_secret: Mapping[str, Any] | None) -> bool:
    """Return whether the Secret was kept from a Broker that had a spec."""
    metadata = (admin_secret or {}).get("metadata") or {}
    is_kept = not metadata.get("ownerReferences")
    return is_kept and (metadata.get("annotations") or {}).get(model.CONFIGURED) == "true"


def binding(
    names: n.Names, broker: EffectiveBroker, tokens: Tokens, ca: str | None
) -> dict[str, Any]:
    """Render the Secret for applications, in the Service Binding format."""
    values = {
        "type": "anvilmq",
        "provider": "anvilmq",
        "host": names.host,
        "port": str(n.GRPC_PORT),
        "uri": names.uri(tls=broker.spec.tls.enabled),
        "token": tokens.binding,
    }
    if broker.uses_postgres:
        # The kubectl plugin needs to know that the pods have no fixed names.
        values["store"] = "postgres"
    if broker.spec.tls.enabled and ca:
        values["ca.crt"] = ca
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": names.metadata(n.BINDING),
        "type": "servicebinding.io/anvilmq",
        "data": encoded(values),
    }


def viewer(
    names: n.Names, broker: EffectiveBroker, tokens: Tokens, ca: str | None
) -> dict[str, Any]:
    """Render a Secret like the one for applications, but with a token that can only read."""
    secret = binding(
        names, broker, msgspec.structs.replace(tokens, binding=_viewer_token(tokens.admin)), ca
    )
    return secret | {"metadata": names.metadata(n.VIEWER)}


def decoded(secret: Mapping[str, Any] | None, key: str) -> str:
    """Decode a Secret value. Return an empty string if it is missing or is not valid UTF-8."""
    raw = ((secret or {}).get("data") or {}).get(key, "")
    try:
        return base64.b64decode(raw).decode()
    except ValueError:
        return ""


def encoded(values: Mapping[str, str]) -> dict[str, str]:
    """Encode values for the data field of a Secret."""
    return {key: base64.b64encode(value.encode()).decode() for key, value in values.items()}


def _viewer_token(admin_token: str) -> str:
    """Derive the read-only token, so that it is rotated and published with the admin token."""
    return hmac.new(admin_token.encode(), _VIEWER.encode(), "sha256").hexdigest()


def _with_viewer_tokens(tokens: Mapping[str, str]) -> dict[str, str]:
    """Return the tokens plus a read-only one for the current and any previous admin token."""
    result = dict(tokens)
    for suffix in ("", _PREVIOUS):
        if _ADMIN + suffix in tokens:
            result[_VIEWER + suffix] = _viewer_token(tokens[_ADMIN + suffix])
    return result


def _updated_file(text: str, entries: list[TokenEntry], tokens: Mapping[str, str]) -> str:
    """Return the text of `tokens.yaml` with the operator's tokens set to `tokens`, by name.

    `text` is the current file, and `entries` is its parsed form. If the only change is to add
    read-only viewer tokens, they are appended to the text, which preserves the user's comments. Any
    other change rewrites the file.
    """
    in_file = _managed_tokens(entries)
    if in_file == tokens:
        return text
    changed_names = [name for name, token in tokens.items() if in_file.get(name) != token]
    only_viewers_changed = all(name.startswith(_VIEWER) for name in changed_names)
    if entries and only_viewers_changed:
        added = [
            TokenEntry(name=name, token=tokens[name], scopes=[Grant("read")])
            for name in sorted(tokens.keys() - in_file)
        ]
        appended = f"{text.rstrip()}\n{tokens_file.dump(added)}"
        # Appending does not work with every YAML layout, so check the result.
        with contextlib.suppress(TokensInvalid):
            if _managed_tokens(tokens_file.parse(appended)) == tokens:
                return appended
    return _write(entries, tokens)


def _managed_tokens(entries: list[TokenEntry]) -> dict[str, str]:
    """Return the operator's own tokens among the file's entries, by name."""
    return {name: entry.token for name, entry in _managed(entries).items()}


def _read(admin_secret: Mapping[str, Any] | None) -> list[TokenEntry]:
    text = decoded(admin_secret, FILE)
    if not text and ((admin_secret or {}).get("data") or {}).get(FILE):
        raise TokensInvalid("it is not valid UTF-8")
    return tokens_file.parse(text)


def _managed(entries: list[TokenEntry]) -> dict[str, TokenEntry]:
    """Return the operator's entries by name. Later entries with the same name are the user's."""
    names = {name + suffix for name in _SCOPES for suffix in ("", _PREVIOUS)}
    return {entry.name: entry for entry in reversed(entries) if entry.name in names and entry.token}


def _write(entries: list[TokenEntry], tokens: Mapping[str, str]) -> str:
    managed = _managed(entries)
    updated = []
    for name, token in tokens.items():
        role = name.removesuffix(_PREVIOUS)
        # Keep the scopes that the user has narrowed, also for the previous token.
        default = [Grant(scope) for scope in _SCOPES[role]]
        scopes = next((entry.scopes for entry in entries if entry.name == role), default)
        updated.append(TokenEntry(name=name, token=token, scopes=scopes))
    # A user may have replaced one of these tokens with its hash, and the broker rejects duplicates.
    digests = {entry.digest for entry in updated}
    added = [
        entry
        for entry in entries
        if entry is not managed.get(entry.name) and entry.digest not in digests
    ]
    return tokens_file.dump(updated + added)
