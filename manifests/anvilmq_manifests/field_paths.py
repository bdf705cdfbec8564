"""Translates the protobuf field paths in error messages to the spelling in the user's file."""

import re
from typing import Any, Final

import msgspec

from anvilmq_manifests import convert, specs

_PATH: Final = re.compile(
    r"(?:^|(?<=; ))(?:scheduler\.|template\.|(?=root\b|nodes\.|config\.|parameters\[))([^\s:]+)(?=: )"
)
_SCHEDULE_HINT: Final = re.compile(
    r"\b(use|set|than) ((?:jitter|start_at|end_at)_ms|business_day)\b"
)
_CRON_PATH: Final = re.compile(r"spec\.schedule\.(?:cron|extra_crons\[(\d+)\])")
_RENAMES: Final = (
    (r"^config\.defaults", "jobDefaults"),
    (r"^config\.dead_letter_", "deadLetter."),
    (r"^spec\.schedule\.cron", "schedule"),
    (r"^spec\.job", "jobTemplate"),
    (r"^spec\.(schedule\.)?|policy\.", ""),
    (r"^flow\.template", "flow.templateRef.name"),
    (r"parameters", "params"),
    (r"_json", ""),
    (r"^catch_up$", "catchUpPolicy"),
    (r"^latest_waits$", "waitingRuns"),
    (r"backoff\.jitter", "backoff.jitterPercent"),
    (r"retain_\w+", "ttlSecondsAfterFinished"),
    (r"_at_ms", "Time"),
    (r"_ms", "Seconds"),
)


def translate(message: str, document: dict[str, Any]) -> str:
    """Rewrite paths such as `scheduler.spec.schedule.time_zone` to `timeZone`, following the
    document's format.
    """
    message = _SCHEDULE_HINT.sub(
        lambda match: f"{match[1]} {_translate_path(match[2], document)}", message
    )
    return _PATH.sub(lambda match: _translate_path(match[1], document), message)


def _translate_path(path: str, document: dict[str, Any]) -> str:
    # Label and header keys are the user's own text, so they must not be renamed.
    path, *map_key = re.split(r"(?<=\.labels)|(?<=\.headers)", path, maxsplit=1)
    is_manifest = "kind" in document
    if is_manifest or not document.keys() & {"spec", "root", "config"}:
        spec = document["spec"] if is_manifest else document
        job = spec.get("jobTemplate") or {}
        if path.startswith("root.graph."):
            path = path.removeprefix("root.graph.").replace("finally_steps", "finally")
            if step_path := re.match(r"(steps|finally)\[(\d+)\]", path):
                job = spec[step_path[1]][int(step_path[2])].get("job") or {}
        elif path.startswith("nodes."):
            index, path = _node_by_keys(spec["nodes"], path)
            job = spec["nodes"][index]["job"]
        elif node_path := re.match(r"root(\.children\[\d+\])*", path):
            index = convert.node_index(msgspec.convert(spec["nodes"], list[specs.Node]), path) or 0
            path = f"nodes[{index}]{path[node_path.end() :].replace('.key', '.name')}"
            job = spec["nodes"][index]["job"]
        elif "schedules" in spec and (cron_path := _CRON_PATH.fullmatch(path)):
            position = 0 if cron_path[1] is None else int(cron_path[1]) + 1
            path = f"schedules[{position}]"
        for pattern, replacement in _RENAMES:
            path = re.sub(pattern, replacement, path)
        if path.endswith(".data") and job.get("dataJSON"):
            path += "JSON"
        if is_manifest:
            path = "metadata.name" if path == "name" else f"spec.{path}"
    return camel_case(path) + "".join(map_key)


def _node_by_keys(nodes: list[dict[str, Any]], path: str) -> tuple[int, str]:
    """Rewrite a path such as `nodes.parent.child.job.data`, and return the node's index with it."""
    prefixes: dict[str | None, str] = {}
    for index, node in enumerate(nodes):
        parent = prefixes.get(node.get("parent"))
        prefix = prefixes[node["name"]] = f"{parent}.{node['name']}" if parent else "nodes"
        if path.startswith(f"{prefix}.job"):
            return index, f"nodes[{index}]{path.removeprefix(prefix)}"
    return 0, path


def camel_case(name: str) -> str:
    """Convert snake_case to camelCase."""
    return re.sub(r"_(\w)", lambda match: match[1].upper(), name)
