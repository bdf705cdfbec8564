"""Token authentication, queue patterns and the tokens file."""

import hashlib
from pathlib import Path

import pytest

from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.gateway.auth.tokens import Caller, Open, Tokens, TokensFile, parse_tokens
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_common.tokens_file import TokensInvalid

FILE = f"""
- name: shop
  token: s3cret
  scopes:
    - {{scope: produce, queues: [images, "mail-*"]}}
    - {{scope: work, queues: ["*"]}}
- name: hashed
  token_sha256: {hashlib.sha256(b"other").hexdigest()}
  scopes: [{{scope: read}}]
"""


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"}


def test_plain_and_hashed_tokens_authenticate() -> None:
    tokens = Tokens(parse_tokens(FILE))
    assert tokens.authenticate(bearer("s3cret")).name == "shop"
    assert tokens.authenticate({"authorization": "bearer other"}).name == "hashed"


@pytest.mark.parametrize(
    ("metadata", "reason"),
    [
        ({}, "TOKEN_MISSING"),
        ({"authorization": ""}, "TOKEN_MISSING"),
        ({"authorization": "Basic s3cret"}, "TOKEN_MISSING"),
        ({"authorization": "Bearer "}, "TOKEN_MISSING"),
        ({"authorization": "Bearer wrong"}, "TOKEN_INVALID"),
        ({"authorization": "Bearer ü\0"}, "TOKEN_INVALID"),
    ],
)
def test_missing_or_invalid_token_is_rejected(metadata: dict[str, str], reason: str) -> None:
    with pytest.raises(Rejected) as caught:
        Tokens(parse_tokens(FILE)).authenticate(metadata)
    assert caught.value.rejection.reason == reason
    assert "s3cret" not in caught.value.rejection.message


def test_scope_covers_only_matching_queues() -> None:
    shop = Tokens(parse_tokens(FILE)).authenticate(bearer("s3cret"))
    for queue, expected in (
        ("images", True),
        ("mail-", True),
        ("mail-a.b", True),
        ("imagesx", False),
        ("mail", False),
    ):
        assert shop.allows(("produce",), queue) is expected
        assert shop.allows(("produce",), queue) is expected, "cached result"
    assert shop.allows(("work",), "anything")
    assert not shop.allows(("admin",), "images")
    assert shop.allows(("admin", "work"), "images")


@pytest.mark.parametrize("pattern", ["*", "a*", "*a", "a*b*c", "**", "a.b", "a*.b", "a"])
@pytest.mark.parametrize("queue", ["a", "ab", "abc", "axbxc", "a.b", "axb", "b", "ca"])
def test_gateway_and_store_match_patterns_identically(pattern: str, queue: str) -> None:
    assert Caller("c", b"", {"read": [pattern]}).allows(("read",), queue) is queue_scope.allowed(
        queue, [pattern]
    )


def test_patterns_are_combined_across_scopes() -> None:
    caller = Caller("c", b"", {"read": ["b", "a*"], "work": ["c"], "admin": ["*"]})
    assert caller.patterns(("read",)) == ["a*", "b"]
    assert caller.patterns(("read", "work")) == ["a*", "b", "c"]
    assert caller.patterns(("read", "admin")) is None
    assert caller.patterns(("produce",)) == []


def test_authorization_error_names_token_scope_and_queue() -> None:
    with pytest.raises(Rejected) as caught:
        Caller("shop", b"", {"read": ["a"]}).require(("produce", "read"), "b")
    assert caught.value.rejection.metadata == {"scope": "produce or read", "queue": "b"}
    assert "shop" in caught.value.rejection.message


def test_disabled_authentication_grants_every_scope() -> None:
    caller = Open().authenticate({})
    assert all(
        caller.allows((scope,), "q") for scope in ("produce", "work", "read", "operate", "admin")
    )
    assert caller.patterns(("admin",)) is None


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("{", "invalid YAML at line"),
        ("- name: a\n\ttoken: b", "invalid YAML at line 2; replace the tab with spaces"),
        ("- {name: 2026-13-45}", "invalid YAML value"),
        ("- {name: !!int ''}", "invalid YAML value"),
        pytest.param("- " * 5_000, "invalid YAML value", id="deeply nested"),
        ("a: b", "Expected `array`"),
        ("- {name: a}", "scopes"),
        ("- {name: a, scopes: [], token: x, extra: 1}", "extra"),
        ("- {name: a, scopes: []}", "exactly one of token and token_sha256"),
        (
            "- {name: a, scopes: [], token: x, token_sha256: y}",
            "exactly one of token and token_sha256",
        ),
        ("- {name: a, scopes: [], token_sha256: xyz}", "64 hexadecimal digits"),
        (
            "- {name: a, token: x, scopes: [{scope: produces}]}",
            "use one of produce, work, read, operate, admin",
        ),
        (
            "- {name: a, token: x, scopes: [{scope: read, queues: ['a b']}]}",
            "not a valid queue name",
        ),
        (
            "- {name: a, token: x, scopes: []}\n- {name: b, token: x, scopes: []}",
            "'a' and 'b' have the same token",
        ),
        ("- {name: a, token: 5, scopes: []}", "Expected `str`"),
    ],
)
def test_invalid_tokens_file_error_describes_problem(text: str, expected: str) -> None:
    with pytest.raises(TokensInvalid, match=r".+") as caught:
        parse_tokens(text)
    assert expected in str(caught.value)


def test_missing_file_error_names_setting(tmp_path: Path) -> None:
    with pytest.raises(TokensInvalid, match="ANVILMQ_TOKENS_FILE"):
        TokensFile(tmp_path / "none")


def write(path: Path, token: str) -> None:
    """Replace the file atomically, as Kubernetes does for a mounted Secret."""
    fresh = path.with_suffix(".new")
    fresh.write_text(f"- {{name: a, token: {token}, scopes: [{{scope: read}}]}}")
    fresh.replace(path)


def test_changed_file_is_reloaded_once(tmp_path: Path) -> None:
    path = tmp_path / "tokens.yaml"
    write(path, "one")
    tokens, changes = TokensFile(path), []
    caller = tokens.authenticate(bearer("one"))
    tokens.reload_if_changed(lambda: changes.append(1))
    assert changes == []
    write(path, "two")
    tokens.reload_if_changed(lambda: changes.append(1))
    tokens.reload_if_changed(lambda: changes.append(1))
    assert changes == [1]
    assert tokens.authenticate(bearer("two")).name == "a"
    assert tokens.current(caller) is None


def test_invalid_file_keeps_previous_tokens(tmp_path: Path) -> None:
    path = tmp_path / "tokens.yaml"
    write(path, "one")
    tokens = TokensFile(path)
    for text in ("{", "- {name: 2026-13-45}"):
        path.write_text(text)
        tokens.reload_if_changed(lambda: pytest.fail("nothing has changed"))
    path.unlink()
    tokens.reload_if_changed(lambda: pytest.fail("nothing has changed"))
    assert tokens.authenticate(bearer("one")).name == "a"
