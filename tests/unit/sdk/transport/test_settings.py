"""Connection settings from arguments and environment variables."""

import subprocess
import sys
from pathlib import Path

import pytest

from anvilmq import errors
from anvilmq._transport.settings import read_settings


@pytest.mark.parametrize(
    ("url", "address", "tls"),
    [
        ("", "localhost:50051", False),
        ("broker:1234", "broker:1234", False),
        ("broker", "broker:50051", False),
        ("anvilmq://broker:1234", "broker:1234", False),
        ("anvilmqs://broker.shop.svc/", "broker.shop.svc:50051", True),
        ("[::1]:1234", "[::1]:1234", False),
        ("anvilmq://[::1]", "[::1]:50051", False),
    ],
)
def test_url_sets_address_and_tls(url: str, address: str, tls: bool) -> None:
    settings = read_settings(environ={"ANVILMQ_URL": url})
    assert (settings.address, settings.tls) == (address, tls)


@pytest.mark.parametrize(
    "url", ["http://broker", "broker:", "broker:0", "broker:65536", ":1", "a b", "anvilmq://a/b"]
)
def test_invalid_url_error_names_the_variable(url: str) -> None:
    with pytest.raises(errors.SettingInvalid, match=r"^ANVILMQ_URL: ") as caught:
        read_settings(environ={"ANVILMQ_URL": url})
    assert caught.value.variable == "ANVILMQ_URL"


def test_arguments_override_the_environment() -> None:
    settings = read_settings(
        url="there:1",
        token="mine",
        environ={"ANVILMQ_URL": "here:1", "ANVILMQ_TOKEN_FILE": "/theirs"},
    )
    assert (settings.address, settings.token, settings.token_file) == ("there:1", "mine", None)


def test_token_overrides_token_file() -> None:
    settings = read_settings(environ={"ANVILMQ_TOKEN": " a\n", "ANVILMQ_TOKEN_FILE": "/b"})
    assert (settings.token, settings.token_file) == ("a", None)
    assert read_settings(
        environ={"ANVILMQ_TOKEN": "", "ANVILMQ_TOKEN_FILE": "/b"}
    ).token_file == Path("/b")


def test_ca_file_variable_is_ignored_without_tls(tmp_path: Path) -> None:
    missing = str(tmp_path / "ca.crt")
    assert read_settings(environ={"ANVILMQ_URL": "a:1", "ANVILMQ_CA_FILE": missing}).ca_file is None
    with pytest.raises(errors.SettingInvalid, match=r"^ANVILMQ_CA_FILE: file not found"):
        read_settings(environ={"ANVILMQ_URL": "anvilmqs://a:1", "ANVILMQ_CA_FILE": missing})


def test_ca_file_argument_requires_tls(tmp_path: Path) -> None:
    with pytest.raises(
        errors.SettingInvalid,
        match=r"^ANVILMQ_CA_FILE: a CA file requires TLS\. Change the URL to anvilmqs://a:1$",
    ):
        read_settings(url="a:1", ca_file=tmp_path, environ={})


def test_grace_is_parsed_as_a_duration() -> None:
    assert read_settings(environ={}).grace_s == 25
    assert read_settings(environ={"ANVILMQ_GRACE": "110s"}).grace_s == 110
    with pytest.raises(errors.SettingInvalid, match="ANVILMQ_GRACE"):
        read_settings(environ={"ANVILMQ_GRACE": "110"})


def test_repr_hides_the_token() -> None:
    assert "secret" not in repr(read_settings(token="secret", environ={}))


def test_environment_is_read_on_first_use(monkeypatch: pytest.MonkeyPatch) -> None:
    from anvilmq import Anvil

    monkeypatch.setenv("ANVILMQ_URL", "http://wrong")
    app = Anvil()
    with pytest.raises(errors.SettingInvalid):
        _ = app.client


def test_grpc_defaults_do_not_override_user_settings() -> None:
    program = "import anvilmq._transport.channel, os; print(os.environ['GRPC_ENABLE_FORK_SUPPORT'], os.environ['GRPC_VERBOSITY'])"
    environ = {"GRPC_VERBOSITY": "DEBUG"}
    done = subprocess.run(
        [sys.executable, "-c", program],
        env=environ,
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.stdout.split() == ["0", "DEBUG"]
    done = subprocess.run(
        [sys.executable, "-c", program],
        env={},
        check=True,
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.stdout.split() == ["0", "NONE"]
