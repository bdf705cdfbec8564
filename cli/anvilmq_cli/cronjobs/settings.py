"""Reads an Application's settings from the variables that Argo CD passes to a config management
plugin.
"""

import os
import re
from pathlib import Path, PurePath
from typing import Any, Final

import msgspec

from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import documents
from anvilmq_manifests import validation
from anvilmq_manifests.specs import ManifestError

_VARIABLES: Final = ("VALUES", "VALUES_FILES", "RELEASE_NAME", "EXCLUDE", "HISTORY", "TIME_ZONE")
_PARAMETERS: Final = {
    "source": "string",
    "exclude": "array",
    "history": "string",
    "timeZone": "string",
}
_REFERENCE: Final = re.compile(r"\$(\$|\w+|\{[^}]*\}?|[*#@!?-])", re.ASCII)


class _Fields(msgspec.Struct, frozen=True, rename="camel"):
    pass


class HelmParameter(_Fields, frozen=True):
    name: str
    value: str = ""
    force_string: bool = False


class Helm(_Fields, frozen=True):
    release_name: str = ""
    value_files: list[str] = []
    ignore_missing_value_files: bool = False
    values: str = ""
    values_object: dict[str, Any] | None = None
    parameters: list[HelmParameter] = []
    skip_crds: bool = False


class Kustomize(_Fields, frozen=True):
    pass


class Directory(_Fields, frozen=True):
    recurse: bool = False


class Source(_Fields, frozen=True):
    """The settings of an Application's `spec.source` that the plugin renders as Argo CD does."""

    helm: Helm | None = None
    kustomize: Kustomize | None = None
    directory: Directory | None = None


class Settings(msgspec.Struct, frozen=True):
    """The plugin's configuration.

    Attributes:
        is_exact: Whether it came from `plugin.parameters`. Other Applications keep the rendering of
            `plugin.env`.
    """

    source: Source
    excluded: list[str]
    history: str
    time_zone: str
    is_exact: bool


def read_settings() -> Settings:
    """Return the settings from `plugin.parameters`, or else from `plugin.env`. Raises
    UsageError.
    """
    variables = {
        name: value for name in _VARIABLES if (value := os.environ.get(f"ARGOCD_ENV_{name}"))
    }
    parameters = {
        item["name"]: item
        for item in msgspec.json.decode(os.environ.get("ARGOCD_APP_PARAMETERS", "[]")) or ()
    }
    if not parameters or (variables and parameters.keys().isdisjoint(_PARAMETERS)):
        helm = Helm(
            release_name=variables.get("RELEASE_NAME", ""),
            value_files=variables.get("VALUES_FILES", "").split(),
            values=variables.get("VALUES", "") + "\n",
        )
        source = Source(helm if Path("Chart.yaml").is_file() else None)
        excluded = variables.get("EXCLUDE", "").split()
        return Settings(
            source,
            excluded,
            variables.get("HISTORY", ""),
            variables.get("TIME_ZONE", ""),
            is_exact=False,
        )
    if variables:
        raise UsageError(
            "plugin.env",
            f"{', '.join(variables)} cannot be combined with plugin.parameters; move it there",
        )
    for name, item in parameters.items():
        if item.keys() != {"name", _PARAMETERS.get(name)}:
            valid = ", ".join(f"{name} ({kind})" for name, kind in _PARAMETERS.items())
            raise UsageError(
                "plugin.parameters", f"{name!r} is unknown or has the wrong type; use {valid}"
            )
    values = {name: item[_PARAMETERS[name]] for name, item in parameters.items()}
    source = _source(values.get("source", ""))
    return Settings(
        source,
        values.get("exclude", []),
        values.get("history", ""),
        values.get("timeZone", ""),
        True,
    )


def read_target() -> tuple[str, list[str]]:
    """Return the Application's name, and the flags that describe its destination to Helm."""
    names = {
        "namespace": "ARGOCD_APP_NAMESPACE",
        "kube-version": "KUBE_VERSION",
        "api-versions": "KUBE_API_VERSIONS",
    }
    # An Application outside Argo CD's namespace is named NAMESPACE_NAME.
    application = os.environ.get("ARGOCD_APP_NAME", "").split("_", 1)[-1]
    return application, [f"--{flag}={os.environ.get(name, '')}" for flag, name in names.items()]


def _source(text: str) -> Source:
    parsed = documents.parse(text.encode(), "plugin.parameters: source")
    try:
        source = validation.decode(
            parsed[0] if len(parsed) == 1 else parsed or {}, Source, "source"
        )
        if sum(block is not None for block in msgspec.structs.astuple(source)) > 1:
            raise ManifestError("source: set only one of helm, kustomize and directory")
        if not (helm := source.helm):
            return source
        paths = [_values_path(path) for path in helm.value_files]
        parameters = [
            msgspec.structs.replace(item, value=_expand(item.value)) for item in helm.parameters
        ]
    except validation.UnknownField as error:
        remedy = (
            "The plugin supports no other settings, so move them into the chart or the overlay."
        )
        raise UsageError("plugin.parameters", f"{error}. {remedy}") from error
    except ManifestError as error:
        raise UsageError("plugin.parameters", str(error)) from error
    if helm.ignore_missing_value_files:
        paths = [path for path in paths if Path(path).exists()]
    return Source(msgspec.structs.replace(helm, value_files=paths, parameters=parameters))


def _values_path(entry: str) -> str:
    """Resolve a values file as Argo CD does, where an absolute path starts at the root of the
    repository.
    """
    path = _expand(entry)
    depth = len(PurePath(os.environ.get("ARGOCD_APP_SOURCE_PATH", "").strip("/")).parts)
    root = Path(*[".."] * depth).resolve()
    resolved = (root / path.lstrip("/") if path.startswith("/") else Path(path)).resolve()
    if re.search(r"://|[*?[]", path) or not resolved.is_relative_to(root):
        raise ManifestError(
            f"source.helm.valueFiles: {entry!r} must name one file in this repository"
        )
    return str(resolved)


def _expand(text: str) -> str:
    """Replace Argo CD's own variables. Any other one is an error, because Argo CD would silently
    delete it.
    """

    def value(match: re.Match[str]) -> str:
        name = match[1].strip("{}")
        if name == "$":
            return "$"
        if not name.startswith("ARGOCD_APP_") or name not in os.environ:
            remedy = "write $$ for a dollar sign, and note that a plugin cannot read another source"
            raise ManifestError(
                f"source.helm: {match[0]} in {text!r} is not a variable of Argo CD; {remedy}"
            )
        return os.environ[name]

    return _REFERENCE.sub(value, text)
