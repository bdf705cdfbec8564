"""Checks the names that a run chooses for a pod against a template's `allowedNames` lists."""

import fnmatch
import glob
import re
from collections.abc import Mapping, Sequence
from typing import Final

type AllowedNames = Mapping[str, Sequence[str]]
IMAGE_PATTERN: Final = re.compile(r"\*|(localhost|[^*/]*[.:][^*/]*)/.+")
"""Matches the valid entries of `images`.

The host cannot have a wildcard, which would also match a path on any other registry.
"""
_RESERVED: Final = ("anvilmq", "data-anvilmq-")
_OBJECT: Final = re.compile(r"[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?")
_LABEL: Final = re.compile(r"(?a)([A-Za-z0-9]([\w.-]{0,61}[A-Za-z0-9])?)?")
_IMAGE: Final = re.compile(r"(?a)(?!.*\.\.)\w[\w.:/@-]{0,511}")
_FORMATS: Final = {"images": _IMAGE, "nodes": _LABEL, "labels": _LABEL}
_CONTAINER: Final = r"spec (containers|initContainers) \d+"
_VOLUME: Final = r"spec volumes \d+"
_PATHS: Final = {
    "images": rf"{_CONTAINER} image",
    "secrets": rf"({_CONTAINER} (env \d+ valueFrom secretKeyRef|envFrom \d+ secretRef)|spec imagePullSecrets \d+) name"
    rf"|{_VOLUME} (secret secretName|projected sources \d+ secret name)",
    "configMaps": rf"{_CONTAINER} (env \d+ valueFrom configMapKeyRef|envFrom \d+ configMapRef) name"
    rf"|{_VOLUME} (projected sources \d+ )?configMap name",
    "claims": rf"{_VOLUME} persistentVolumeClaim claimName",
    "serviceAccounts": r"spec serviceAccountName",
    "nodes": r"spec (nodeSelector \S+|tolerations \d+ value|affinity nodeAffinity .+ values \d+)",
    "labels": r"metadata labels (?!anvilmq\.io/)\S+",
}
"""The fields that each list governs. The parts of a path are separated by spaces."""


def list_for(path: Sequence[str | int]) -> str:
    """Return the `allowedNames` list that governs a pod's field, by name, or "" if none does."""
    text = " ".join(map(str, path))
    return next((name for name, pattern in _PATHS.items() if re.fullmatch(pattern, text)), "")


def problem(name: str, list_name: str, allowed: AllowedNames) -> str:
    """Return why a pod cannot use a name, or "" if it can."""
    field = f"allowedNames.{list_name}"
    # A list without a format of its own holds the names of Kubernetes objects, such as Secrets.
    pattern = _FORMATS.get(list_name, _OBJECT)
    if not pattern.fullmatch(name):
        return f"is not a valid value for {field}; correct the value that it refers to"
    if pattern is _OBJECT and name.startswith(_RESERVED):
        return f"is reserved for AnvilMQ, so {field} cannot allow it; use another name"
    if not is_listed(name, allowed[list_name]):
        return f"is not in {field}; use a name from that list, or add it there"
    return ""


def is_listed(name: str, entries: Sequence[str]) -> bool:
    """Return whether a name matches one of a list's entries, in which `*` is the only wildcard."""
    # Escaping turns each special character into a literal such as `[?]` or `[*]`. Undo that for `*`
    # only.
    patterns = (glob.escape(entry).replace("[*]", "*") for entry in entries)
    return any(fnmatch.fnmatchcase(name, pattern) for pattern in patterns)


def sample(list_name: str, allowed: AllowedNames) -> str:
    """Return a name for a dry run, in which a service account must exist."""
    if list_name == "serviceAccounts":
        return next((entry for entry in allowed[list_name] if "*" not in entry), "default")
    return allowed[list_name][0].replace("*", "sample")
