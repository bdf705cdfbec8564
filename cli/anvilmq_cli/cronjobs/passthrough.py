"""Replaces the CronJobs in a stream of manifests, and copies the text of every other document."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from anvilmq_cli import exits
from anvilmq_cli.cronjobs import cronjob_files, importing
from anvilmq_cli.cronjobs.conversion import Conversion, Manifest, Options, Unsupported
from anvilmq_cli.input import files
from anvilmq_manifests import yaml_text
from anvilmq_manifests.specs import ManifestError

if TYPE_CHECKING:
    from anvilmq_cli.output.terminal import Terminal

CONVERT: Final = "anvilmq.io/convert"


def run(terminal: Terminal, paths: list[str], options: Options, excluded: Collection[str]) -> int:
    """Print the converted stream and return the exit code. Nothing is printed if any of the input
    is invalid.
    """
    inputs = [(files.display_name(path), files.read("", path, terminal)) for path in paths]
    empty = [name for name, data in inputs if not _has_manifests(data, name)]
    if len(empty) == len(inputs):
        # A command that failed earlier in a pipeline must not look like a release without
        # resources.
        raise exits.UsageError(
            "", f"{empty[0]} contains no manifests; check the command that produced it"
        )
    for name in empty:
        terminal.error(f"note: {name} contains no manifests, and is left out")
    terminal.write_bytes(
        convert(terminal, [item for item in inputs if item[0] not in empty], options, excluded)
    )
    return exits.SUCCESS


def convert(
    terminal: Terminal,
    inputs: Iterable[tuple[str, bytes]],
    options: Options,
    excluded: Collection[str],
) -> bytes:
    """Return one stream for the given names and contents of files. Raises UsageError."""
    converter, output = _Converter(terminal, options, excluded), list[str]()
    for file_name, data in inputs:
        for original, manifests in _split(data, file_name):
            converted = [converter.convert(manifest, file_name) for manifest in manifests]
            is_kept = converted == manifests and not cronjob_files.is_flow_style(original)
            text = original if is_kept else yaml_text.dump_manifests(converted, allow_unicode=True)
            output += [
                "" if cronjob_files.DOCUMENT_START.match(text) else "---\n",
                text,
                "" if text.endswith("\n") else "\n",
            ]
    for name in sorted(set(excluded) - converter.seen):
        terminal.error(f"warning: --exclude: there is no CronJob named {name}")
    return "".join(output).encode()  # YAML is UTF-8 in every locale.


def _has_manifests(data: bytes, file_name: str) -> bool:
    return any(
        "kind" in manifest for _, manifests in _split(data, file_name) for manifest in manifests
    )


def _split(data: bytes, file_name: str) -> Iterator[tuple[str, list[Manifest]]]:
    """Yield the text of each YAML document with its manifests, of which a list has several."""
    try:
        for text, document in cronjob_files.split(data):
            yield text, cronjob_files.parse(document, file_name, [])
    except UnicodeError, exits.UsageError:
        # This reports the error with its position in the whole file.
        cronjob_files.parse(data, file_name, [])
        raise


class _Converter:
    def __init__(self, terminal: Terminal, options: Options, excluded: Collection[str]) -> None:
        self.seen: set[str] = set()
        self._terminal = terminal
        self._options = options
        self._excluded = excluded
        self._lint = importing.load_lint(terminal, options.time_zone)

    def convert(self, manifest: Manifest, file_name: str) -> Manifest:
        """Return the JobScheduler that replaces a CronJob. Raises UsageError if it is invalid.

        Other manifests, and CronJobs that cannot be converted, are returned unchanged.
        """
        if not cronjob_files.is_cronjob(manifest):
            return manifest
        name = cronjob_files.qualified_name(manifest)
        where = f"{file_name}: {name or 'a CronJob'}"
        try:
            self._check_included(manifest, name)
            source = cronjob_files.to_source(where, manifest)
            conversion = Conversion(source, self._options)
            warnings = [
                *conversion.warnings,
                *importing.check_schedule(self._lint, conversion.scheduler["spec"]),
            ]
        except ManifestError as error:
            raise exits.UsageError("", f"{where}: {error}") from error
        except Unsupported as error:
            self._terminal.error(f"note: {where}: stays a CronJob: {error}")
            return manifest
        for warning in warnings:
            self._terminal.error(f"warning: {where}: {warning}")
        return conversion.scheduler

    def _check_included(self, manifest: Manifest, qualified_name: str) -> None:
        names = {qualified_name, qualified_name.rpartition("/")[2]}
        self.seen |= names
        if not names.isdisjoint(self._excluded):
            raise Unsupported("--exclude names it")
        match manifest:
            case {"metadata": {"annotations": dict(annotations)}} if (
                annotations.get(CONVERT, "true") != "true"
            ):
                if (value := annotations[CONVERT]) != "false":
                    raise ManifestError(
                        f'annotation {CONVERT}: must be "true" or "false" in quotes, got {value!r}'
                    )
                raise Unsupported(f"its annotation {CONVERT} is false")
