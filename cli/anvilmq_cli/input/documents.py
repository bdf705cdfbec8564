"""Reads definitions from YAML or JSON files that hold one document, several documents, or lists of
them.
"""

import re
from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from anvilmq_cli.exits import UsageError
from anvilmq_cli.input import files
from anvilmq_cli.output.terminal import Terminal
from anvilmq_manifests import field_paths, parsing, validation, yaml_loader
from anvilmq_manifests.resources import GROUP
from anvilmq_manifests.specs import ManifestError

_KINDS: Final = ("Broker", "FlowRun", "FlowTemplate", "JobScheduler", "Queue", "WorkerPool")
_CHECKING_COMMANDS: Final = {
    "FlowTemplate": "anvilmq flow template lint",
    "JobScheduler": "anvilmq schedule lint",
}
_SEPARATOR: Final = re.compile(rb"(^---(?=\s))", re.MULTILINE)
_API_VERSION: Final = re.compile(r"""^\ufeff?apiVersion:[ \t]*["']?([\w./-]*)""", re.MULTILINE)
_KIND: Final = re.compile(r"""^kind:[ \t]*["']?(\w*)""", re.MULTILINE)
_NAME: Final = re.compile(r"""(?:^  |^metadata: \{)name: ["']?([\w.:-]+)""", re.MULTILINE)


class ParsedDocument[T](msgspec.Struct, frozen=True):
    """One document of a file.

    Attributes:
        where: The file, position and name, for use in messages.
        value: The converted definition, or the error that prevented the conversion.
        document: The parsed YAML or JSON.
        has_file_warning: Whether a warning about the syntax of its file has been printed.
    """

    where: str
    value: T | ManifestError
    document: Any
    has_file_warning: bool = False

    @property
    def kind(self) -> str:
        """The kind of an AnvilMQ resource, or an empty string for any other document."""
        return _kind(self.document)

    @property
    def namespace(self) -> str:
        """The namespace that a resource names, or an empty string."""
        return _namespace(self.document)

    def explain(self, message: str) -> str:
        """Rewrite the protobuf field paths in a message to match this document."""
        return field_paths.translate(message, self.document)


def read[T](
    paths: Iterable[str],
    terminal: Terminal,
    convert: Callable[[Any], T],
    *,
    skim_foreign: bool = False,
) -> list[ParsedDocument[T]]:
    """Read and convert every document in the files.

    A document that cannot be converted gets an entry with a ManifestError as its value. Raises
    UsageError if a file cannot be parsed or is empty.

    With `skim_foreign`, only the kind and name of a resource from another API group are read. Helm
    accepts YAML that our parser rejects, and the user may not own the chart that produced it.
    """
    entries: list[ParsedDocument[T]] = []
    for path in paths:
        source = files.display_name(path)
        data = files.read(flag="", path=path, terminal=terminal)
        if skim_foreign:
            data = b"".join(skim_if_foreign(part) for part in _SEPARATOR.split(data))
        boolean_lines: set[int] = set()
        documents = parse(data, source, boolean_lines=boolean_lines)
        if not documents:
            raise UsageError("", f"{source} contains no definitions")
        # Only manifests are also applied with kubectl, which reads an unquoted y or n as a boolean.
        has_manifests = any(_kind(document) for document in documents)
        file_warning = yaml_loader.boolean_warning(boolean_lines, source) if has_manifests else None
        if file_warning is not None:
            terminal.error(f"warning: {file_warning}")
        for position, document in enumerate(documents, start=1):
            name = _name(document)
            where = source
            if len(documents) > 1:
                where += f" ({position})"
            if name:
                where += f": {name}"
            value: T | ManifestError
            try:
                value = convert(document)
            except (ValueError, TypeError, RecursionError) as error:
                # Besides ManifestError, this covers values that protobuf or JSON cannot encode.
                value = ManifestError(str(error))
            entries.append(
                ParsedDocument(where, value, document, has_file_warning=bool(file_warning))
            )
    return entries


def parse(
    data: bytes,
    source: str,
    duplicates: list[str] | None = None,
    boolean_lines: set[int] | None = None,
) -> list[Any]:
    """Call `parsing.parse`, but raise UsageError if the file is invalid."""
    try:
        return parsing.parse(data, source, duplicates, boolean_lines)
    except ManifestError as error:
        raise UsageError("", str(error)) from None


def reject_duplicates[T](
    entries: list[ParsedDocument[T]],
    kind: str,
    name_of: Callable[[T], str],
    *,
    per_namespace: bool = False,
) -> list[ParsedDocument[T]]:
    """Replace each definition that repeats an earlier name with an error.

    With `per_namespace`, resources in different namespaces may have the same name.
    """
    checked, seen = list(entries), set()
    for index, entry in enumerate(entries):
        if not isinstance(entry.value, ManifestError):
            name = name_of(entry.value)
            namespace = entry.namespace if per_namespace else ""
            if (namespace, name) in seen:
                error = ManifestError(f"name: duplicate {kind} name {name!r}")
                checked[index] = ParsedDocument(entry.where, error, entry.document)
            seen.add((namespace, name))
    return checked


def skip_other_resources[T](
    entries: list[ParsedDocument[T]], kind: str, terminal: Terminal
) -> list[ParsedDocument[T]]:
    """Return the entries without the resources that the linter of `kind` does not check.

    Each skipped resource gets a note. If the files appear to be meant for another command, all the
    entries are returned, so that the caller reports them as errors.
    """
    foreign = {}
    ours = {}
    for index, entry in enumerate(entries):
        if foreign_kind := _foreign_kind(entry.document):
            foreign[index] = foreign_kind
        elif entry.kind not in ("", kind, "WorkerPool"):
            ours[index] = entry.kind
    # A rendered application has both sorts of resources, and may have none of this kind.
    if len(entries) in (len(foreign), len(ours)):
        return entries
    others = foreign | ours
    for index, other in sorted(others.items()):
        command = _CHECKING_COMMANDS.get(other, "kubectl apply --dry-run=server")
        terminal.note(f"{entries[index].where}: the {other} was not checked; use `{command}`")
    return [entry for index, entry in enumerate(entries) if index not in others]


def skim_if_foreign(document: bytes) -> bytes:
    """Reduce a foreign resource's YAML to its kind and name, and keep its number of lines."""
    text = document.decode(errors="replace")
    versions = _API_VERSION.findall(text)
    kinds = _KIND.findall(text)
    # A missing separator or a list could hide one of our resources.
    if len(versions) != 1 or len(kinds) != 1 or kinds[0].endswith("List"):
        return document
    outline = {"apiVersion": versions[0], "kind": kinds[0]}
    if not versions[0] or not _foreign_kind(outline):
        return document
    _, _, from_metadata = text.partition("\nmetadata:")
    if name := _NAME.search(f"metadata:{from_metadata}"):
        outline["metadata"] = {"name": name[1]}
    # The space separates the outline from a `---` on the same line.
    return b" " + msgspec.json.encode(outline) + b"\n" * document.count(b"\n")


def _kind(document: Any) -> str:
    match document:
        case {"apiVersion": validation.API_VERSION, "kind": str(kind)} if kind in _KINDS:
            return kind
    return ""


def _foreign_kind(document: Any) -> str:
    """Return the kind of a resource from another API group, or else an empty string."""
    match document:
        # A JobScheduler or FlowTemplate in another group is ours, with a misspelled group.
        case {"apiVersion": str(version), "kind": str(kind)} if kind not in _CHECKING_COMMANDS:
            group, _, _ = version.partition("/")
            if group != GROUP:
                return kind
    return ""


def _name(document: Any) -> str:
    match document:
        case {"name": str(name)} | {"metadata": {"name": str(name)}}:
            return name
    return ""


def _namespace(document: Any) -> str:
    match document:
        case {"metadata": {"namespace": str(namespace)}}:
            return namespace
    return ""
