"""Makes the commands that a message suggests work from any namespace.

A message puts each command in backticks, and omits the namespace. Statuses, Events and notices all
pass through this module, which adds it. The broker's messages follow the same convention.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from anvilmq_operator.conditions import MAX_MESSAGE, MAX_STEP_MESSAGE

_COMMAND: Final = re.compile(r"(`(?:kubectl|anvilmq) [^`\n]+`)")
_NAMESPACE_FLAG: Final = re.compile(r" (-n|--namespace|-A|--all-namespaces)\b")
_SHELL_SYNTAX: Final = re.compile(r"[|;&<>]| -- ")
"""A flag cannot be appended to such a command, which can only come from a job's own error."""
_WITHOUT_NAMESPACE: Final = (
    "kubectl taint node",
    "anvilmq admin salvage",
    "anvilmq dev",
    "anvilmq import",
    "anvilmq try",
)
"""The commands that act on a node or on local files."""
_MESSAGE_FIELDS: Final = ("message", "error", "problem", "warnings")


def with_namespace(message: str, namespace: str, limit: int = MAX_MESSAGE) -> str:
    """Add the namespace to each command, and make the CLI's commands use the kubectl plugin.

    If that takes the message past `limit` characters, its longest other text is shortened.
    """
    parts = _COMMAND.split(message)  # Text and commands alternate.
    for index in range(1, len(parts), 2):
        parts[index] = f"`{_complete(parts[index].strip('`'), namespace)}`"
    max_length = max(limit, len(message))
    excess = sum(len(part) for part in parts) - max_length
    if excess > 0:
        longest = max(range(0, len(parts), 2), key=lambda index: len(parts[index]))
        parts[longest] = _shorten(parts[longest], excess)
    return "".join(parts)[:max_length]


def status_with_namespace(
    status: Mapping[str, Any], namespace: str, limit: int = MAX_MESSAGE
) -> dict[str, Any]:
    """Apply `with_namespace` to every message in a status."""
    return {
        field: _in_field(field, value, namespace, MAX_STEP_MESSAGE if field == "steps" else limit)
        for field, value in status.items()
    }


def _in_field(field: str, value: Any, namespace: str, limit: int) -> Any:
    if isinstance(value, dict):
        return status_with_namespace(value, namespace, limit)
    if isinstance(value, list):
        return [_in_field(field, item, namespace, limit) for item in value]
    if isinstance(value, str) and field in _MESSAGE_FIELDS:
        return with_namespace(value, namespace, limit)
    return value


def _complete(command: str, namespace: str) -> str:
    if command.startswith(_WITHOUT_NAMESPACE) or _SHELL_SYNTAX.search(command):
        return command
    if command.startswith("anvilmq "):
        command = f"kubectl {command}"
    if _NAMESPACE_FLAG.search(command):
        return command
    return f"{command} -n {namespace}"


def _shorten(text: str, excess: int) -> str:
    """Cut the middle, because the end usually introduces a command."""
    kept = max(0, len(text) - excess - 1)
    tail_length = kept // 2
    return f"{text[: kept - tail_length]}…{text[len(text) - tail_length :]}"
