"""Parses the inputs of forms. Each error names the input by its label."""

import json
from collections.abc import Mapping

import msgspec
from starlette.exceptions import HTTPException

from anvilmq import durations, errors
from anvilmq_dashboard.presentation.formats import shorten


def json_text(text: str, label: str) -> bytes:
    if problem := json_problem(text):
        raise HTTPException(400, f"The {label} is not valid JSON: {problem}.")
    return text.encode()


def json_problem(text: str) -> str:
    """Return where a text is not JSON and how to correct it, or "" if it is valid."""
    if not text.strip():
        return "it is empty, so enter a value such as {} or null"
    try:
        msgspec.json.decode(text.encode(), type=msgspec.Raw)
    except RecursionError:
        return "it is nested too deeply"
    except msgspec.DecodeError as error:
        if not text.lstrip().startswith(("{", "[", '"')):
            quoted = json.dumps(shorten(text.strip()), ensure_ascii=False)
            return f"text needs double quotes, as in {quoted}"
        return _locate(text) or str(error).removeprefix("JSON is malformed: ")
    return ""


def _locate(text: str) -> str:
    """Describe a syntax error by its line, which only the standard library's parser reports."""
    try:
        json.loads(text)
    except json.JSONDecodeError as error:
        problem = error.msg.removesuffix(" at")
        return f"{problem[0].lower()}{problem[1:]} at line {error.lineno}, column {error.colno}"
    except RecursionError, ValueError:
        return ""
    return ""


def whole_number(text: str, label: str, digits: int = 9) -> int:
    text = text.strip()
    if not (text.isascii() and text.isdecimal() and len(text) <= digits):
        raise HTTPException(
            400, f"{label} must be a whole number of up to {digits} digits, got {text!r}."
        )
    return int(text)


def duration_ms(text: str, label: str) -> int:
    try:
        return durations.parse_ms(text)
    except ValueError as error:
        raise HTTPException(400, f"{label}: {error}.") from None


def with_label(
    error: errors.InvalidArgument, labels: Mapping[str, str], prefix: str
) -> HTTPException:
    """Return the broker's error with the label of an input instead of the name of its field."""
    field = error.metadata.get("field", "").removeprefix(prefix)
    if field not in labels:
        return HTTPException(400, error.message)
    problem = error.message.removeprefix(prefix).removeprefix(f"{field}: ")
    return HTTPException(400, f"{labels[field]}: {problem}.")
