"""Every command that the operator or the runner suggests works from another namespace."""

import ast
import re
from pathlib import Path

import pytest

from anvilmq_operator import commands
from anvilmq_proto.v1 import system_service_pb2 as pb
from tests.unit.operator_.restores.cluster import Cluster

ROOT = Path(__file__).resolve().parents[4]
OPERATOR = ROOT / "operator/anvilmq_operator"
MESSAGE_SOURCES = [
    OPERATOR,
    ROOT / "broker/anvilmq_broker",
    ROOT / "operations",
    ROOT / "sdk/anvilmq/management",
]
RUNNER_SOURCES = [OPERATOR / "runner", ROOT / "pods/anvilmq_pods"]
COMMAND = re.compile(r"(?<![\w./-])(?:kubectl|anvilmq) [a-zX-][^`;]*")
WITHOUT_NAMESPACE = ("kubectl taint node", "anvilmq admin salvage")


def messages(node):
    """Yield each string in the code except the docstrings, with X for an interpolated value."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "X" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from messages(child)


def commands_without_namespace(directories, complete):
    paths = {path for directory in directories for path in directory.rglob("*.py")}
    for path in sorted(paths - {OPERATOR / "commands.py"}):
        source = path.read_text(encoding="utf-8")
        if not COMMAND.search(source):
            continue
        for message in messages(ast.parse(source)):
            for command in COMMAND.findall(complete(message)):
                is_complete = command.startswith("kubectl ") and " -n " in command
                if not (is_complete or command.startswith(WITHOUT_NAMESPACE)):
                    yield f"{path.name}: {command}"


def test_each_command_in_the_source_gets_a_namespace():
    incomplete = commands_without_namespace(
        MESSAGE_SOURCES, lambda message: commands.with_namespace(message, "shop")
    )
    assert list(incomplete) == [], "remedy: put the command in backticks"


def test_each_command_of_the_runner_names_its_namespace():
    # A job's error is stored in the broker, so people also read it without the operator.
    assert list(commands_without_namespace(RUNNER_SOURCES, str)) == []


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        ("run `anvilmq queue resume mail`", "run `kubectl anvilmq queue resume mail -n shop`"),
        (
            "`kubectl get a` or `kubectl get b`",
            "`kubectl get a -n shop` or `kubectl get b -n shop`",
        ),
        ("`anvilmq job get my-name`", "`kubectl anvilmq job get my-name -n shop`"),
    ],
)
def test_namespace_is_added_once(message, expected):
    assert commands.with_namespace(message, "shop") == expected
    assert commands.with_namespace(expected, "shop") == expected


@pytest.mark.parametrize(
    "message",
    [
        "`kubectl -n other get pods`",
        "`kubectl get pods -A`",
        "`kubectl exec db -- ls` failed",
        "`kubectl get pods | wc` failed",
        "`anvilmq-broker migrate`",
        "kubectl is not installed",
    ],
)
def test_other_text_is_unchanged(message):
    assert commands.with_namespace(message, "shop") == message


def test_full_message_keeps_its_command_and_its_limit():
    message = "; run `anvilmq admin resume`".rjust(256, "x")
    status = {"steps": [{"name": "a", "message": message}], "warnings": [message.rjust(1_024, "x")]}
    result = commands.status_with_namespace(status, "shop")
    for text, limit in ((result["steps"][0]["message"], 256), (result["warnings"][0], 1_024)):
        assert text.endswith("x; run `kubectl anvilmq admin resume -n shop`")
        assert len(text) == limit


async def test_message_of_the_broker_gets_the_namespace_in_the_status(harness):
    cluster = await Cluster(harness).start()
    error = "see `anvilmq admin storage`"
    cluster.responses["GetStorageInfo"] = pb.GetStorageInfoResponse(last_backup_error=error)
    status = await cluster.step()
    assert status["backup"]["error"] == "see `kubectl anvilmq admin storage -n shop`"


async def test_condition_and_its_one_event_name_the_namespace(harness):
    cluster = await Cluster(harness).start()
    cluster.serve("second")
    for _ in range(3):
        status = await cluster.step()
    command = "default anvilmq.io/acknowledge-database=second -n shop`"
    assert status["DataIntact"].endswith(command)
    (event,) = [item for (kind, _, _), item in harness.api.objects.items() if kind == "Event"]
    assert event["message"].endswith(command)
