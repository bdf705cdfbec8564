"""The format of the tokens file, which the broker reads and the operator maintains."""

import hashlib
import re
from typing import Any, Final

import msgspec
import yaml

SCOPES: Final = ("produce", "work", "read", "operate", "admin")
_PATTERN: Final = re.compile(r"[A-Za-z0-9_.:*-]{1,128}")
_SHA256: Final = re.compile(r"[0-9a-fA-F]{64}")


class TokensInvalid(ValueError):
    """The tokens file is unreadable or invalid. The message never contains a token."""


class Grant(msgspec.Struct, forbid_unknown_fields=True):
    """A scope, and the queues that it applies to."""

    scope: str
    queues: list[str] = msgspec.field(default_factory=lambda: ["*"])


class TokenEntry(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """A token and its permissions."""

    name: str
    token: str = ""
    token_sha256: str = ""
    scopes: list[Grant]

    @property
    def digest(self) -> bytes:
        """The SHA-256 of the token."""
        return (
            bytes.fromhex(self.token_sha256)
            if self.token_sha256
            else hashlib.sha256(self.token.encode()).digest()
        )


def parse(text: str) -> list[TokenEntry]:
    """Parse and validate a tokens file, or raise TokensInvalid. A file with only comments has no
    entries.
    """
    try:
        raw = _load(text)
        entries = msgspec.convert([] if raw is None else raw, list[TokenEntry])
    except yaml.YAMLError as error:
        # The parser's message quotes the offending line, which may contain a token.
        mark = getattr(error, "problem_mark", None)
        where = f" at line {mark.line + 1}" if mark else ""
        remedy = (
            "; replace the tab with spaces"
            if mark and text[mark.index : mark.index + 1] == "\t"
            else ""
        )
        raise TokensInvalid(f"invalid YAML{where}{remedy}") from None
    except msgspec.ValidationError as error:
        raise TokensInvalid(
            f"{error}; each entry must have the form {{name, token or token_sha256, scopes: [{{scope, queues}}]}}"
        ) from None
    names: dict[bytes, str] = {}
    for entry in entries:
        _check(entry)
        if entry.digest in names:
            raise TokensInvalid(
                f"entries {names[entry.digest]!r} and {entry.name!r} have the same token"
            )
        names[entry.digest] = entry.name
    return entries


def dump(entries: list[TokenEntry]) -> str:
    """Return the text of a tokens file."""
    return yaml.safe_dump(msgspec.to_builtins(entries), sort_keys=False)


def _load(text: str) -> Any:
    try:
        return yaml.safe_load(text)
    except ValueError, LookupError, AttributeError, TypeError, ArithmeticError, RecursionError:
        # PyYAML does not wrap errors from constructing values, such as an invalid date, an empty
        # !!int or deep nesting.
        raise TokensInvalid(
            "invalid YAML value, such as a nonexistent date; put string values in quotes"
        ) from None


def _check(entry: TokenEntry) -> None:
    if bool(entry.token) == bool(entry.token_sha256):
        raise TokensInvalid(f"entry {entry.name!r} must set exactly one of token and token_sha256")
    if entry.token_sha256 and not _SHA256.fullmatch(entry.token_sha256):
        raise TokensInvalid(f"token_sha256 of entry {entry.name!r} must be 64 hexadecimal digits")
    for grant in entry.scopes:
        if grant.scope not in SCOPES:
            raise TokensInvalid(
                f"entry {entry.name!r}: unknown scope {grant.scope!r}; use one of {', '.join(SCOPES)}"
            )
        for pattern in grant.queues:
            if not _PATTERN.fullmatch(pattern):
                raise TokensInvalid(
                    f"entry {entry.name!r}: {pattern!r} is not a valid queue name or * pattern"
                )
