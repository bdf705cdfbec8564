"""Help text and option parsing."""

import re
import subprocess
import sys

import pytest

from anvilmq_cli.command_tree import build_root
from tools.cli_reference import commands, is_argument

SHARED = {
    "--url",
    "--token-file",
    "--ca-file",
    "--client-cert-file",
    "--client-key-file",
    "--timeout",
    "--quiet",
}
WITHOUT_DATA = {
    "admin maintenance",
    "admin resume",
    "dashboard",
    "monitor",
    "dev",
    "outbox relay",
    "worker run",
    "worker celery",
    "worker exec",
    "worker http",
    "import argocd",
    "import cronjobs",
}
WITHOUT_BROKER = {
    "import argocd",
    "import cronjobs",
    "admin migrate",
    "admin restore",
    "admin salvage",
    "admin verify",
    "dev",
    "try",
    "flow template lint",
    "flow template render",
}


COMMANDS = dict(commands(build_root()))


def test_command_list():
    assert set(COMMANDS) == {
        "dev", "try", "dashboard", "add", "load", "version",
        "job list", "job get", "job why", "job logs", "job wait", "job cancel", "job retry",
        "job continue", "job errors", "job rm", "job edit", "job signal", "job send", "import argocd", "import cronjobs", "job promote", "job redrive", "queue drain", "queue clean", "queue obliterate",
        "queue list", "queue get", "queue top", "queue metrics", "queue set", "queue apply", "queue reset",
        "queue pause", "queue resume", "queue limit-for",
        "admin backup", "admin compact", "admin maintenance", "admin restore", "admin resume", "admin storage", "admin verify",
        "admin salvage", "admin migrate", "doctor", "monitor", "events", "dedup get", "dedup release",
        "group list", "group get", "group set", "group pause", "group resume", "group limit-for",
        "worker run", "worker celery", "worker exec", "worker http", "worker list", "worker drain", "outbox relay",
        "schedule list", "schedule get", "schedule preview", "schedule run", "schedule suspend", "schedule resume",
        "schedule rm", "schedule apply", "schedule lint", "schedule backfill", "schedule history",
        "schedule repair", "schedule mark-done",
        "receipt list", "receipt get", "receipt release", "receipt rm",
        "flow add", "flow run", "flow list", "flow get", "flow tree", "flow steps", "flow watch", "flow approve",
        "flow approvals", "flow logs",
        "flow reject", "flow retry", "flow cancel",
        "flow template list", "flow template get", "flow template apply", "flow template rm", "flow template lint",
        "flow template render",
    }  # fmt: skip


@pytest.mark.parametrize("words", COMMANDS)
def test_every_command_and_option_is_documented(words):
    command = COMMANDS[words]
    assert command.help
    assert len(command.help.splitlines()[0]) <= 100
    for parameter in command.params:
        assert parameter.help, f"{words}: {parameter.name}"
        assert parameter.help.endswith("."), f"{words}: {parameter.help}"
    options = {max(parameter.opts, key=len) for parameter in command.params}
    assert options & SHARED == ({"--quiet"} if words in WITHOUT_BROKER else SHARED)
    assert ("--output" in options) == (words not in WITHOUT_DATA)


@pytest.mark.parametrize("words", COMMANDS)
def test_option_names_are_unique_and_start_with_a_hyphen(words):
    names = [
        name
        for parameter in COMMANDS[words].params
        if not is_argument(parameter)
        for name in parameter.opts
    ]
    assert len(names) == len(set(names))
    assert [name for name in names if not name.startswith("-")] == []


@pytest.mark.parametrize(
    "words", [("--url", "b:1", "dev"), ("dev", "--url", "b:1"), ("-o", "json", "dev")]
)
def test_unsupported_shared_option_is_rejected(shell, words):
    result = shell.run(*words)
    assert result.code == 2
    assert ("--output" if "-o" in words else "--url") in result.err


@pytest.mark.parametrize("words", COMMANDS)
def test_help_names_every_parameter(shell, words):
    result = shell.run(words, "--help").out
    assert result.startswith(f"Usage: anvilmq {words}")
    for parameter in COMMANDS[words].params:
        name = max(parameter.opts, key=len)
        assert (name if name.startswith("--") else parameter.metavar) in result


PROBE = """
import sys
sys.argv = ["anvilmq", *{words!r}]
from anvilmq_cli.main import main
try:
    main()
except SystemExit as end:
    assert end.code == 0, end.code
heavy = ["grpc", "google.protobuf", "anvilmq_proto", "anvilmq_broker", "asyncio", "rich", "yaml", "urllib.request", "shop"]
print("loaded:", [name for name in heavy if name in sys.modules])
"""


@pytest.mark.parametrize(
    "words", [["--help"], ["worker", "run", "shop:app", "--help"], ["load", "--help"]]
)
def test_help_loads_neither_grpc_nor_user_modules(words):
    process = subprocess.run(
        [sys.executable, "-c", PROBE.format(words=words)],
        capture_output=True,
        text=True,
        timeout=60,
        check=True,
    )
    assert process.stdout.splitlines()[-1] == "loaded: []"
    assert process.stdout.startswith("Usage: anvilmq")


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["job", "list", "--limit", "many"], "valid int"),
        (["job", "list", "--limit", "0"], "1"),
        (["dev", "--port", "65536"], "65535"),
        (["job", "list", "-o", "xml"], "jsonl"),
    ],
)
def test_invalid_value_error_names_the_option_and_constraint(shell, words, message):
    result = shell.run(*words)
    assert result.code == 2
    assert words[-2] in result.err
    assert message in result.err


@pytest.mark.parametrize(
    "line", ["job list --label", "queue clean mail --state", "worker celery --app"]
)
def test_option_without_its_value_is_rejected(shell, line):
    result = shell.run(line)
    assert result.code == 2
    assert "requires an argument" in result.err


def test_version_option_does_not_connect(shell):
    result = shell.run("--version")
    assert (result.code, result.err) == (0, "")
    assert result.out.startswith("anvilmq 0.")
    assert not shell.connections


@pytest.mark.parametrize("words", [(), ("job",), ("flow", "template"), ("job", "list")])
def test_short_help_option_works_at_every_level(shell, words):
    result = shell.run(*words, "-h")
    assert (result.code, result.err) == (0, "")
    assert result.out.startswith(" ".join(("Usage: anvilmq", *words)))
    assert result.out == shell.run(*words, "--help").out


def test_overview_lists_every_command_once_and_starts_with_the_everyday_ones(shell):
    overview = shell.run("--help").out.partition("\nOptions:")[0]
    listed = re.findall(r"(?m)^  (\w+)  +\w", overview)
    assert sorted(listed) == sorted({words.split()[0] for words in COMMANDS})
    assert listed[:3] == ["job", "schedule", "flow"]


@pytest.mark.parametrize("group", ["job", "queue", "flow", "schedule"])
def test_list_of_commands_has_whole_summaries(shell, group):
    commands = shell.run(group, "--help").out.partition("\nCommands:")[2]
    assert "list" in commands
    assert "..." not in commands
