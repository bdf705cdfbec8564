"""Exit codes and error messages."""

import shlex
import subprocess
import sys

import grpc
import pytest

from anvilmq import errors
from anvilmq_cli import exits
from anvilmq_cli.output.messages import describe_error
from tests.support.rules import rule

EXPECTED = {
    "CANCELLED": 5,
    "UNKNOWN": 1,
    "INVALID_ARGUMENT": 2,
    "DEADLINE_EXCEEDED": 5,
    "NOT_FOUND": 3,
    "ALREADY_EXISTS": 4,
    "PERMISSION_DENIED": 6,
    "RESOURCE_EXHAUSTED": 7,
    "FAILED_PRECONDITION": 4,
    "ABORTED": 4,
    "OUT_OF_RANGE": 2,
    "UNIMPLEMENTED": 4,
    "INTERNAL": 1,
    "UNAVAILABLE": 5,
    "DATA_LOSS": 1,
    "UNAUTHENTICATED": 6,
}
NUMBERS = {code.name: code.value[0] for code in grpc.StatusCode}


@rule("7")
@pytest.mark.parametrize(("name", "exit_code"), EXPECTED.items())
def test_grpc_status_determines_the_exit_code(shell, broker, name, exit_code):
    broker.inject("GetJob", errors.from_code(NUMBERS[name], "went wrong", reason="SOME_REASON"))
    assert shell.run("job get j1") == (exit_code, "", "error: went wrong (SOME_REASON)\n")


def test_every_grpc_status_is_mapped():
    assert set(exits.BY_GRPC_CODE) == set(NUMBERS.values()) - {0}
    assert set(exits.BY_GRPC_CODE.values()) <= set(exits.MEANINGS)


def test_client_side_errors_have_exit_codes():
    assert exits.for_error(errors.WaitTimeout("late")) == 5
    assert exits.for_error(errors.PayloadInvalid("$", "bad")) == 2
    assert exits.for_error(errors.SettingInvalid("ANVILMQ_URL", "bad")) == 2
    assert exits.for_error(errors.Closed()) == 1


def test_invalid_setting_names_its_option_and_variable():
    assert describe_error(errors.SettingInvalid("ANVILMQ_URL", "'x' has no valid port")) == (
        "--url (ANVILMQ_URL): 'x' has no valid port"
    )


def test_multiline_message_is_collapsed():
    assert describe_error(errors.Internal("a\n  b", reason="R")) == "a b (R)"


def test_version_reports_the_client_and_broker(shell, broker):
    broker.advance(61)
    client, server, *details = shell.run("version").lines
    version = shell.run("version -o json").json["server"]["version"]
    assert (client, server) == (f"client {version}", f"server {version}")
    assert "up: 1m1s" in details


def test_version_prints_the_client_version_without_a_broker(shell, broker):
    broker.inject("GetServerInfo", errors.Unreachable("localhost:50051", "Connection refused"))
    result = shell.run("version")
    assert (result.code, result.out.startswith("client   ")) == (5, True)
    assert "cannot reach a broker at localhost:50051 (Connection refused)" in result.err
    alone = shell.run("version", "--client")
    assert (alone.code, alone.out, alone.err) == (0, result.out, "")


@pytest.mark.parametrize(
    ("address", "remedy"),
    [
        ("localhost:50051", "start one with `anvilmq dev` or set --url"),
        ("anvilmq.shop:50051", "check that it is running and that --url is correct"),
    ],
)
def test_development_broker_is_suggested_only_for_the_default_address(address, remedy):
    result = describe_error(errors.Unreachable(address, "Connection refused: by a proxy"))
    assert (
        result == f"cannot reach a broker at {address} (Connection refused: by a proxy); {remedy}"
    )


def test_tls_error_names_the_option():
    text = "b:1: the certificate is not trusted: self signed; set ANVILMQ_CA_FILE"
    assert describe_error(errors.Unavailable(text)) == text.replace(
        "ANVILMQ_CA_FILE", "--ca-file (ANVILMQ_CA_FILE)"
    )


def test_missing_token_error_names_the_option(shell, broker):
    broker.inject("GetJob", errors.from_code(16, "send the metadata", reason="TOKEN_MISSING"))
    result = shell.run("job", "get", "j1")
    assert result.code == 6
    assert "--token-file" in result.err
    assert "metadata" not in result.err


@pytest.mark.parametrize("words", ["version --client", "--version", "job list --help"])
@pytest.mark.parametrize(
    ("to", "why"), [(">&-", "it is closed"), ("1</dev/null", "Bad file descriptor")]
)
def test_unwritable_stdout_is_reported(words, to, why):
    process = run_in_bash(f"{words} {to}")
    assert (process.returncode, process.stderr) == (1, f"error: stdout cannot be written: {why}\n")


def test_broken_pipe_exits_silently():
    process = run_in_bash("version --client | true; exit ${PIPESTATUS[0]}")
    assert (process.returncode, process.stderr) == (1, "")


@pytest.mark.parametrize("to", ["2>&-", "2</dev/null"])
def test_unwritable_stderr_preserves_the_exit_code(to):
    assert run_in_bash(f"job get {to}").returncode == 2


def run_in_bash(words: str) -> subprocess.CompletedProcess[str]:
    """Run the CLI through bash so that the command can include redirections. Its streams are
    buffered, as they are by default.
    """
    line = f"PYTHONUNBUFFERED= {shlex.quote(sys.executable)} -m anvilmq_cli {words}"
    return subprocess.run(
        ["bash", "-c", line], capture_output=True, text=True, timeout=60, check=False
    )
