"""Accepts a job ID in the forms in which Kubernetes shows it."""

import re
from collections.abc import Callable
from typing import Any, Final

_ID: Final = re.compile(r"(?ai)[0-7][0-9A-HJKMNP-TV-Z]{25}")
_FLOW_PARAMETERS: Final = ("flow_id", "flow_ids")
_PARAMETERS: Final = ("job_id", "job_ids", *_FLOW_PARAMETERS)
"""The names of the commands' parameters that hold job IDs."""


def canonical(text: str) -> str:
    """Return an ID in upper case, although a pod's name has it in lower case. Any other text is
    unchanged.
    """
    return text.upper() if _ID.fullmatch(text) else text


def dev_run_key(name: str) -> str:
    """Return the run key with which `anvilmq dev` starts a FlowRun, and by which it is found."""
    return f"flowrun/{name}"


def resolve(values: dict[str, Any], find_flow: Callable[[str], str] | None) -> dict[str, Any]:
    """Return a command's arguments with canonical IDs. `find_flow` returns the flow ID of a
    FlowRun.
    """

    def convert(name: str, value: Any) -> Any:
        if isinstance(value, list):
            return [convert(name, one) for one in value]
        if find_flow and name in _FLOW_PARAMETERS and not _ID.fullmatch(value):
            return find_flow(value)
        return canonical(value)

    return values | {name: convert(name, values[name]) for name in _PARAMETERS if values.get(name)}
