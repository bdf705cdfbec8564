"""Parses the inputs of forms. Each error names the input by its label."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from starlette.exceptions import HTTPException

from anvilmq import durations, errors


def json_text(text: str, label: str) -> bytes:
    data = text.encode()
    try:
        msgspec.json.decode(data, type=msgspec.Raw)
    except (msgspec.DecodeError, RecursionError) as error:
        problem = str(error).removeprefix("JSON is malformed: ")
        raise HTTPException(400, f"The {label} is not valid JSON: {problem}.") from None
    return data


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
