"""Renders the small parts that several kinds of pods use."""

import hashlib
import json
from typing import Any


def fingerprint(value: object) -> str:
    """Return a short hash for an annotation that replaces the pod when the value changes."""
    text = value if isinstance(value, str) else json.dumps(value, sort_keys=True)
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def env(values: dict[str, str]) -> list[dict[str, Any]]:
    """Render environment variables."""
    return [{"name": name, "value": value} for name, value in values.items()]


def annotation_volume(name: str, annotation: str, file: str) -> dict[str, Any]:
    """Render a volume that exposes one of the pod's annotations as a file."""
    item = {
        "path": file,
        "fieldRef": {"apiVersion": "v1", "fieldPath": f"metadata.annotations['{annotation}']"},
    }
    return {"name": name, "downwardAPI": {"items": [item]}}
