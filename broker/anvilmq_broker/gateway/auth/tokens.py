"""Bearer token authentication, and the tokens file that grants each token its scopes."""

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final, Protocol

from anvilmq_broker.domain.client_ids import identity_tag
from anvilmq_broker.gateway.errors import scope_missing, token_invalid, token_missing
from anvilmq_broker.gateway.limits import MAX_NAME_BYTES
from anvilmq_broker.ipc.reloaded_files import Contents, Kind, ReloadedFiles
from anvilmq_common import tokens_file
from anvilmq_common.tokens_file import SCOPES, TokensInvalid

_FILE: Final = Kind("tokens", "tokens_file_reloaded", "tokens_file_unusable")
_MAX_CACHED: Final = 4_096
_ROTATED_SUFFIX: Final = "-previous"
"""During a rotation, the operator keeps the old token under its entry's name plus this suffix."""


class Caller:
    """An authenticated client and its permissions.

    Attributes:
        name: Name of the entry in the tokens file. Entries with the same name share an identity.
        token_name: The name to record for an action. It is empty when authentication is disabled.
        digest: SHA-256 of the token. It is empty when authentication is disabled.
        grants: Queue patterns by scope. In a pattern, `*` matches any sequence of characters.
    """

    def __init__(self, name: str, digest: bytes, grants: Mapping[str, Sequence[str]]) -> None:
        self.name = name
        self.digest = digest
        self.token_name = name if digest else ""
        self._identity_tag = identity_tag(name.removesuffix(_ROTATED_SUFFIX)) if digest else ""
        self.grants = {scope: tuple(patterns) for scope, patterns in grants.items() if patterns}
        self._regexes = {scope: _compile(patterns) for scope, patterns in self.grants.items()}
        self._decisions: dict[tuple[tuple[str, ...], str], bool] = {}

    def scoped(self, client_id: str) -> str:
        """Append this caller's identity tag to a producer or worker ID. An empty ID stays empty."""
        return client_id and client_id + self._identity_tag

    def allows(self, scopes: tuple[str, ...], queue: str) -> bool:
        """Return whether any of the scopes is granted for the queue."""
        cached = self._decisions.get((scopes, queue))
        if cached is not None:
            return cached
        allowed = any(
            scope in self._regexes and self._regexes[scope].fullmatch(queue) for scope in scopes
        )
        if len(self._decisions) >= _MAX_CACHED:
            self._decisions.clear()
        # Do not cache an overlong queue name. It has not been validated yet, so it can be as large
        # as the request.
        if len(queue) <= MAX_NAME_BYTES:
            self._decisions[scopes, queue] = allowed
        return allowed

    def patterns(self, scopes: tuple[str, ...]) -> list[str] | None:
        """Return the queue patterns that any of the scopes covers, or None for every queue."""
        patterns = sorted({pattern for scope in scopes for pattern in self.grants.get(scope, ())})
        return None if any(not pattern.strip("*") for pattern in patterns) else patterns

    def require(self, scopes: tuple[str, ...], queue: str) -> None:
        """Raise Rejected unless one of the scopes is granted for the queue."""
        if not self.allows(scopes, queue):
            raise scope_missing(self.name, scopes, queue)

    def require_any(self, scopes: tuple[str, ...]) -> None:
        """Raise Rejected unless one of the scopes is granted for at least one queue."""
        if not any(scope in self.grants for scope in scopes):
            raise scope_missing(self.name, scopes, "")


class Authenticator(Protocol):
    """Identifies the caller of an RPC."""

    def authenticate(self, metadata: Mapping[str, str]) -> Caller:
        """Return the request metadata's caller. Raise Rejected for a missing or invalid token."""

    def current(self, caller: Caller) -> Caller | None:
        """Return the caller with its current permissions, or None if its token has been revoked."""


class Open:
    """An authenticator that grants every scope to every client."""

    def __init__(self) -> None:
        self._anonymous = Caller("anyone", b"", dict.fromkeys(SCOPES, ("*",)))

    def authenticate(self, metadata: Mapping[str, str]) -> Caller:
        return self._anonymous

    def current(self, caller: Caller) -> Caller | None:
        return caller


class Tokens:
    """Authenticates against a fixed set of tokens. They are looked up by SHA-256 to prevent timing
    attacks.
    """

    def __init__(self, callers: Mapping[bytes, Caller]) -> None:
        self._callers = callers

    def authenticate(self, metadata: Mapping[str, str]) -> Caller:
        kind, _, token = metadata.get("authorization", "").partition(" ")
        if kind.lower() != "bearer" or not token:
            raise token_missing()
        if (caller := self._callers.get(hashlib.sha256(token.strip().encode()).digest())) is None:
            raise token_invalid()
        return caller

    def current(self, caller: Caller) -> Caller | None:
        return self._callers.get(caller.digest)


class TokensFile:
    """Authenticates against a reloadable file. If the file becomes invalid, the previous tokens
    stay in effect.
    """

    def __init__(self, path: Path, files: ReloadedFiles | None = None) -> None:
        """Load the file, or raise TokensInvalid."""
        try:
            self._file = (files or ReloadedFiles()).watch(_FILE, [path], _parse_file)
        except (OSError, UnicodeDecodeError) as error:
            raise TokensInvalid(
                f"cannot read {path}: {error}; check ANVILMQ_TOKENS_FILE"
            ) from error
        except TokensInvalid as error:
            raise TokensInvalid(f"{path}: {error}") from error
        self._tokens = self._file.current()

    def authenticate(self, metadata: Mapping[str, str]) -> Caller:
        return self._tokens.authenticate(metadata)

    def current(self, caller: Caller) -> Caller | None:
        return self._tokens.current(caller)

    def reload_if_changed(self, on_reload: Callable[[], None]) -> None:
        """Reload the file if it has changed, and call `on_reload` once the new tokens apply."""
        if (tokens := self._file.current()) is not self._tokens:
            self._tokens = tokens
            on_reload()


def _parse_file(contents: Contents) -> Tokens:
    return Tokens(parse_tokens(contents[0].decode()))


def parse_tokens(text: str) -> dict[bytes, Caller]:
    """Parse a YAML tokens file and return its callers by token digest, or raise TokensInvalid."""
    return {entry.digest: _caller(entry) for entry in tokens_file.parse(text)}


def _caller(entry: tokens_file.TokenEntry) -> Caller:
    grants: dict[str, list[str]] = {}
    for grant in entry.scopes:
        grants.setdefault(grant.scope, []).extend(grant.queues)
    return Caller(entry.name, entry.digest, grants)


def _compile(patterns: Sequence[str]) -> re.Pattern[str]:
    # Collapse consecutive wildcards to limit backtracking.
    parts = (
        ".*".join(re.escape(part) for part in re.split(r"\*+", pattern)) for pattern in patterns
    )
    return re.compile("|".join(f"(?:{part})" for part in parts))
