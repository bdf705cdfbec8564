"""Reads message descriptors on every supported version of protobuf."""

from __future__ import annotations

from typing import Any

from google.protobuf.descriptor import FieldDescriptor


def is_repeated(field: Any) -> bool:
    """Return whether a field is a list or a map."""
    try:
        return bool(field.is_repeated)
    except AttributeError:  # Older versions have only `label`, which version 7 removed.
        return bool(field.label == FieldDescriptor.LABEL_REPEATED)
