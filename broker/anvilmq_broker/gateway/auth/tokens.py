"""Bearer token authentication, and the tokens file that grants each token its scopes."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, Protocol

import msgspec
import structlog
import yaml

from anvilmq_broker.domain.client_ids import identity_tag
from anvilmq_broker.gateway.errors import scope_missing, token_invalid, token_missing
from anvilmq_broker.gateway.limits import MAX_NAME_BYTES

log: Final = structlog.get_logger()

SCOPES: Final = ("produce", "work", "read", "operate", "admin")
_PATTERN: Final = re.compile(r"[A-Za-z0-9_.:*-]{1,128}")
_SHA256: Final = re.compile(r"[0-9a-fA-F]{64}")
_MAX_CACHED: Final = 4_096
_ROTATED_SUFFIX: Final = "-previous"
"""During a rotation, the operator keeps the old token under its entry's name plus this suffix."""


class TokensInvalid(Exception):
    """The tokens file is unreadable or invalid."""


class Caller:
    """An authenticated client and its permissions.

    Attributes:
        name: Name of the entry in the tokens file. Entries with the same name share an identity.
        digest: SHA-256 of the token. It is empty when authentication is disabled.
        grants: Queue patterns by scope. In a pattern, `*` matches any sequence of characters.
    """

    def __init__(self, name: str, digest: bytes, grants: Mapping[str, Sequence[str]]) -> None:
        self.name = name
        self.digest = digest
        self._identity_tag = identity_tag(name.removesuffix(_ROTATED_SUFFIX)) if digest else ""
        self.grants = {scope: tuple(patterns) for scope, patterns in grants.items() if patterns}
        self._regexes = {scope: _compile(patterns) for scope, patterns in self.grants.items()}
        self._decisions: dict[tuple[tuple[str, ...], str], bool] = {}

    def scoped(self, client_id: str) -> str:
        """Append this caller's identity tag to a producer ID or worker ID. An empty ID stays empty."""
        return client_id and client_id + self._identity_tag

    def allows(self, scopes: tuple[str, ...], queue: str) -> bool:
        """Return whether any of the scopes is granted for the queue."""
        cached = self._decisions.get((scopes, queue))
        if cached is not None:
            return cached
        allowed = any(scope in self._regexes and self._regexes[scope].fullmatch(queue) for scope in scopes)
        if len(self._decisions) >= _MAX_CACHED:
            self._decisions.clear()
        # Do not cache an overlong queue name. It has not been validated yet, so it can be as large as the request.
        if len(queue) <= MAX_NAME_BYTES:
            self._decisions[scopes, queue] = allowed
        return allowed

    def patterns(self, scopes: tuple[str, ...]) -> list[str] | None:
        """Return the queue patterns for which any of the scopes is granted, or None if they cover every queue."""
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
        """Return the caller for the request metadata, or raise Rejected if the token is missing or invalid."""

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
    """Authenticates against a fixed set of tokens. They are looked up by SHA-256 to prevent timing attacks."""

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
    """Authenticates against a reloadable file. If the file becomes invalid, the previous tokens stay in effect."""

    def __init__(self, path: Path) -> None:
        """Load the file, or raise TokensInvalid."""
        self._path = path
        self._seen = self._state()
        self._tokens = Tokens(read_tokens(path))

    def authenticate(self, metadata: Mapping[str, str]) -> Caller:
        return self._tokens.authenticate(metadata)

    def current(self, caller: Caller) -> Caller | None:
        return self._tokens.current(caller)

    def reload_if_changed(self, on_reload: Callable[[], None]) -> None:
        """Reload the file if it has changed, and call `on_reload` once the new tokens are in effect."""
        if (state := self._state()) == self._seen:
            return
        self._seen = state
        try:
            self._tokens = Tokens(read_tokens(self._path))
        except TokensInvalid as error:
            log.warning("tokens_file_unusable", path=str(self._path), error=str(error))
            return
        log.info("tokens_file_reloaded", path=str(self._path))
        on_reload()

    def _state(self) -> tuple[int, int, int] | None:
        # Kubernetes updates a mounted Secret by swapping a symlink. The inode changes even if the timestamp does not.
        try:
            stat = self._path.stat()
        except OSError:
            return None
        return stat.st_mtime_ns, stat.st_size, stat.st_ino


class _Grant(msgspec.Struct, forbid_unknown_fields=True):
    scope: str
    queues: tuple[str, ...] = ("*",)


class _Entry(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    scopes: list[_Grant]
    token: str = ""
    token_sha256: str = ""


def read_tokens(path: Path) -> dict[bytes, Caller]:
    """Read a tokens file and return its callers by token digest, or raise TokensInvalid."""
    try:
        return parse_tokens(path.read_text(encoding="utf-8"))
    except (OSError, UnicodeDecodeError) as error:
        raise TokensInvalid(f"cannot read {path}: {error}; check ANVILMQ_TOKENS_FILE") from error
    except TokensInvalid as error:
        raise TokensInvalid(f"{path}: {error}") from error


def parse_tokens(text: str) -> dict[bytes, Caller]:
    """Parse the YAML of a tokens file and return its callers by token digest, or raise TokensInvalid."""
    try:
        raw = _load(text)
        entries = msgspec.convert(raw, list[_Entry])
    except yaml.YAMLError as error:
        # The parser's message quotes the offending line, which may contain a token.
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}" if mark else ""
        raise TokensInvalid(f"invalid YAML{where}") from None
    except msgspec.ValidationError as error:
        raise TokensInvalid(
            f"{error}; each entry must have the form {{name, token or token_sha256, scopes: [{{scope, queues}}]}}"
        ) from None
    callers: dict[bytes, Caller] = {}
    for entry in entries:
        caller = _caller(entry)
        if caller.digest in callers:
            raise TokensInvalid(f"entries {callers[caller.digest].name!r} and {entry.name!r} have the same token")
        callers[caller.digest] = caller
    return callers


def _load(text: str) -> Any:
    try:
        return yaml.safe_load(text)
    except (ValueError, LookupError, AttributeError, TypeError, ArithmeticError, RecursionError):
        # PyYAML does not wrap errors from constructing values, such as an invalid date, an empty !!int or deep nesting.
        raise TokensInvalid("invalid YAML value, such as a nonexistent date; put string values in quotes") from None


def _caller(entry: _Entry) -> Caller:
    if bool(entry.token) == bool(entry.token_sha256):
        raise TokensInvalid(f"entry {entry.name!r} must set exactly one of token and token_sha256")
    if entry.token_sha256 and not _SHA256.fullmatch(entry.token_sha256):
        raise TokensInvalid(f"token_sha256 of entry {entry.name!r} must be 64 hexadecimal digits")
    digest = bytes.fromhex(entry.token_sha256) if entry.token_sha256 else hashlib.sha256(entry.token.encode()).digest()
    grants: dict[str, list[str]] = {}
    for grant in entry.scopes:
        if grant.scope not in SCOPES:
            raise TokensInvalid(f"entry {entry.name!r}: unknown scope {grant.scope!r}; use one of {', '.join(SCOPES)}")
        for pattern in grant.queues:
            if not _PATTERN.fullmatch(pattern):
                raise TokensInvalid(f"entry {entry.name!r}: {pattern!r} is not a valid queue name or * pattern")
        grants.setdefault(grant.scope, []).extend(grant.queues)
    return Caller(entry.name, digest, grants)


def _compile(patterns: Sequence[str]) -> re.Pattern[str]:
    # Collapse consecutive wildcards to limit backtracking.
    parts = (".*".join(re.escape(part) for part in re.split(r"\*+", pattern)) for pattern in patterns)
    return re.compile("|".join(f"(?:{part})" for part in parts))
