"""Renders the current directory as Argo CD would, and converts the CronJobs in the result."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from anvilmq_cli.cronjobs import cronjob_files, passthrough
from anvilmq_cli.cronjobs.conversion import Options
from anvilmq_cli.cronjobs.settings import Helm, Settings, read_settings, read_target
from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import files

if TYPE_CHECKING:
    from anvilmq_cli.output.terminal import Terminal

_KUSTOMIZATIONS: Final = ("kustomization.yaml", "kustomization.yml", "Kustomization")


def run(terminal: Terminal, max_history: int) -> None:
    """Print the Application's manifests. Argo CD limits how long this may take. Raises
    UsageError.
    """
    settings = read_settings()
    history = settings.history
    if history and not (history.isdecimal() and 1 <= int(history) <= max_history):
        raise UsageError("history", f"must be a number from 1 to {max_history}, got {history!r}")
    options = Options(settings.time_zone, int(history) if history else None, in_place=True)
    terminal.write_bytes(
        passthrough.convert(terminal, _render(terminal, settings), options, settings.excluded)
    )


def _render(terminal: Terminal, settings: Settings) -> Iterator[tuple[str, bytes]]:
    source = settings.source
    is_detected = not (source.helm or source.directory)
    # Argo CD prefers a Kustomization to a chart in the same directory.
    if source.kustomize or (is_detected and any(Path(name).is_file() for name in _KUSTOMIZATIONS)):
        yield "kustomize build", _output("kustomize", "build", ".")
    elif source.helm or (is_detected and Path("Chart.yaml").is_file()):
        yield "helm template", _chart(source.helm or Helm())
    else:
        yield from _manifest_files(terminal, settings)


def _chart(helm: Helm) -> bytes:
    dependencies = _output("helm", "dependency", "list", "--max-col-width=2000").decode()
    if "missing" in dependencies:
        # Helm follows Chart.lock only for repositories that it knows.
        for url in re.findall(r"https?://\S+", dependencies):
            _output("helm", "repo", "add", "--force-update", re.sub(r"[^a-zA-Z0-9]", "-", url), url)
        _output("helm", "dependency", "build")
    name, flags = read_target()
    flags += [f"--include-crds={not helm.skip_crds}"]
    flags += [f"--values={path}" for path in (*helm.value_files, "-")]
    for parameter in helm.parameters:
        is_list = parameter.value.startswith("{") and parameter.value.endswith("}")
        value = parameter.value if is_list else re.sub(r"(?<!\\),", r"\\,", parameter.value)
        flags.append(f"--set{'-string' if parameter.force_string else ''}={parameter.name}={value}")
    values = (
        helm.values
        if helm.values_object is None
        else json.dumps(helm.values_object, ensure_ascii=False)
    )
    return _output(
        "helm", "template", *flags, "--", helm.release_name or name, ".", stdin=values.encode()
    )


def _manifest_files(terminal: Terminal, settings: Settings) -> Iterator[tuple[str, bytes]]:
    directory = settings.source.directory
    for path in sorted(Path().glob("**/*" if directory and directory.recurse else "*")):
        if not path.is_file() or (path.name.startswith(".") and not settings.is_exact):
            continue
        if path.suffix == ".jsonnet" and settings.is_exact:
            raise UsageError(
                "",
                f"{path}: the plugin cannot render Jsonnet; commit its output, or remove the plugin",
            )
        if path.name.endswith((".yaml", ".yml", ".json")):
            data = files.read("", f"./{path}", terminal)
            is_skipped = settings.is_exact and b"+argocd:skip-file-rendering" in data
            if not is_skipped and _is_manifest_file(path, data):
                yield str(path), data


def _is_manifest_file(path: Path, data: bytes) -> bool:
    """Return whether a file may hold Kubernetes resources, rather than YAML that Argo CD ignores.

    A JSON file always counts. A YAML file counts if its text has the keys of a manifest, or if its
    first document has a `kind`.
    """
    if path.suffix == ".json":
        return True
    if all(key in data for key in (b"apiVersion:", b"kind:", b"metadata:")):
        return True
    try:
        parsed = cronjob_files.parse(data, str(path), duplicates=[])
    except UsageError:
        # If the unparsable file looks like a manifest, keep it so that its error is reported.
        # Skipping it would make Argo CD delete (prune) the resources that it defines.
        return b"apiVersion" in data and b"kind" in data
    return bool(parsed) and "kind" in parsed[0]


def _output(*command: str, stdin: bytes = b"") -> bytes:
    try:
        result = subprocess.run(command, input=stdin, capture_output=True, check=False)
    except OSError as error:
        raise UsageError(
            "", f"{command[0]} cannot be run: {error.strerror}; add it to the plugin's PATH"
        ) from error
    if result.returncode:
        raise UsageError(
            "", f"{' '.join(command[:2])} failed: {result.stderr.decode(errors='replace').strip()}"
        )
    return result.stdout
