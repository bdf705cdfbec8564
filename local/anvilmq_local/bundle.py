"""Reads the resources for a local run from manifests, and checks each as the API server would."""

import base64
import binascii
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, Final, NamedTuple

from anvilmq_manifests import (
    admission,
    parsing,
    pitfalls,
    pod_checks,
    resources,
    schema,
    workspaces,
    yaml_loader,
)
from anvilmq_manifests.resources import CONFIG_MAP, FLOW_TEMPLATE, JOB_SCHEDULER, SECRET
from anvilmq_manifests.specs import ManifestError

_EXTENSIONS: Final = (".yaml", ".yml", ".json")


class Resource(NamedTuple):
    """A valid resource.

    Attributes:
        source: The name of its file.
        spec: Its spec. For a Secret or a ConfigMap, this maps each key to its value in bytes.
    """

    kind: str
    name: str
    source: str
    spec: dict[str, Any]
    namespace: str = ""

    def error(self, problem: str) -> ManifestError:
        """Return an error that names the file and the resource."""
        return ManifestError(f"{self.source}: {self.kind} {self.name}: {problem}")

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name}>"  # The spec of a Secret must stay out of tracebacks.


class Bundle:
    """The resources of one local namespace.

    Attributes:
        skipped: The number of documents of each kind that a local run does not use.
        rejections: Why Kubernetes would reject the resources, although they can be used.
        file_warnings: The warnings about the syntax of the files.
    """

    def __init__(self) -> None:
        self.skipped: Counter[str] = Counter()
        self.rejections: list[str] = []
        self.file_warnings: list[str] = []
        self._outlines: dict[str, workspaces.Outline] = {}
        self._resources: dict[tuple[str, str], Resource] = {}

    def add(self, data: bytes, source: str) -> None:
        """Add the documents of a file. Raises ManifestError."""
        boolean_lines: set[int] = set()
        documents = parsing.parse(data, source, boolean_lines=boolean_lines)
        for position, document in enumerate(documents, start=1):
            if not isinstance(document, dict) or not isinstance(document.get("kind"), str):
                raise ManifestError(
                    f"{source}: document {position}: kind: is required; {_kind_remedy(document)}"
                )
            if not _is_used(document):
                self.skipped[document["kind"]] += 1
                continue
            resource = _read(document, source)
            earlier = self.find(resource.kind, resource.name)
            if earlier is not None:
                raise resource.error(
                    f"metadata.name: {earlier.source} already has this resource; remove one of them"
                )
            self._resources[resource.kind, resource.name] = resource
            for problem in admission.rejections(document, resource.name, resource.spec):
                self.rejections.append(str(resource.error(problem)))
            if resource.kind == FLOW_TEMPLATE:
                self._outlines[resource.name] = workspaces.outline(resource.spec)
        file_warning = yaml_loader.boolean_warning(boolean_lines, source)
        if file_warning is not None:
            self.file_warnings.append(file_warning)

    def warnings(self, selected: Iterable[Resource]) -> Iterator[str]:
        """Yield the likely mistakes in some of the resources, with their files and names."""
        distinct = {(resource.kind, resource.name): resource for resource in selected}
        for resource in distinct.values():
            for warning in pitfalls.warnings(resource.kind, resource.spec, self._outlines):
                yield str(resource.error(warning))

    def find(self, kind: str, name: str) -> Resource | None:
        """Return a resource, or None if the input does not have it."""
        return self._resources.get((kind, name))

    def of(self, *kinds: str) -> list[Resource]:
        """Return the resources of some kinds, in the order of the input."""
        return [resource for resource in self._resources.values() if resource.kind in kinds]

    def template(self, name: str, referrer: Resource, field: str) -> Resource:
        """Return the FlowTemplate with this name, or raise a ManifestError that blames `field` of
        `referrer`.
        """
        template = self.find(FLOW_TEMPLATE, name)
        if template is None:
            raise referrer.error(
                f"{field}: the input has no FlowTemplate named {name!r}; add its file, or correct the name"
            )
        return template

    def jobs(self) -> Iterator[dict[str, Any]]:
        """Yield the mapping that defines each job in the templates and schedulers. Editing it edits
        the resource.
        """
        for resource in self.of(FLOW_TEMPLATE, JOB_SCHEDULER):
            for _, job in pod_checks.jobs(resource.kind, resource.spec):
                yield job


def load(paths: Iterable[str | Path]) -> Bundle:
    """Read files and directories. Raises ManifestError."""
    bundle = Bundle()
    for path in paths:
        for file in files_in(Path(path)):
            bundle.add(parsing.read_file(file), str(file))
    return bundle


def files_in(path: Path) -> Iterator[Path]:
    """Yield the path itself, or the manifests directly in it if it is a directory, as
    `kubectl apply -f` does.
    """
    if not path.is_dir():
        yield path
        return
    files = sorted(file for file in path.iterdir() if file.suffix in _EXTENSIONS and file.is_file())
    if any(file.stem == "kustomization" for file in files):
        raise ManifestError(
            f"{path}: has a kustomization; pass the output of `kustomize build` instead"
        )
    if not files:
        raise ManifestError(
            f"{path}: has no YAML or JSON files; name the directory that holds them"
        )
    yield from files


def _kind_remedy(document: Any) -> str:
    """Return advice for the error about a document that has no `kind`.

    If its fields look like the spec of a template or a scheduler, the advice says how to wrap it in
    that resource.
    """
    fields = document if isinstance(document, dict) else {}
    if "steps" in fields or "nodes" in fields:
        kind = FLOW_TEMPLATE
    elif "jobTemplate" in fields or "flow" in fields:
        kind = JOB_SCHEDULER
    else:
        return "write a Kubernetes manifest, with apiVersion, kind, metadata and spec"
    return (
        f"add `apiVersion: {resources.API_VERSION}` and `kind: {kind}`, "
        "move name under metadata, and move the other fields under spec"
    )


def _is_used(document: Mapping[str, Any]) -> bool:
    """Return whether a local run reads a document: a Secret, a ConfigMap or any AnvilMQ resource
    but a Broker.
    """
    kind = document["kind"]
    group = str(document.get("apiVersion", "")).partition("/")[0]
    if kind in (SECRET, CONFIG_MAP):
        return True
    if group == resources.GROUP:
        return bool(kind != resources.BROKER)
    # The API group is not AnvilMQ's. If it has a dot, it is another project's group, so skip the
    # document. Otherwise the apiVersion is probably a typo, which `check_header` will report.
    return kind in admission.OWN_KINDS and "." not in group


def _read(document: Mapping[str, Any], source: str) -> Resource:
    """Validate a document from the file `source`, and return it as a Resource. Raises
    ManifestError.
    """
    kind = document["kind"]
    metadata = document.get("metadata")
    if not isinstance(metadata, dict):
        metadata = {}
    name = metadata.get("name")
    if not name:
        name = str(metadata.get("generateName") or "").rstrip("-")
    if not isinstance(name, str) or not name:
        raise ManifestError(f"{source}: {kind}: metadata.name: is required and must be a string")
    # The spec is filled in last. Until then, the resource only serves to name itself in errors.
    resource = Resource(kind, name, source, spec={}, namespace=str(metadata.get("namespace") or ""))
    try:
        admission.check_header(document, name)
        if kind in (SECRET, CONFIG_MAP):
            spec: dict[str, Any] = _data(document)
        else:
            spec = admission.check_spec(document, name)
    except ManifestError as error:
        raise resource.error(str(error)) from None
    try:
        pitfalls.check(kind, spec)
    except ManifestError as error:
        raise resource.error(f"spec.{error}") from None
    return resource._replace(spec=spec)


def _data(document: Mapping[str, Any]) -> dict[str, bytes]:
    """Decode the values of a Secret or a ConfigMap. No error shows a value."""
    if document["kind"] == SECRET:
        encoded_field = "data"
        text_field = "stringData"
    else:
        encoded_field = "binaryData"
        text_field = "data"
    values = {}
    for field in (encoded_field, text_field):
        entries = document.get(field) or {}
        if not isinstance(entries, dict):
            raise ManifestError(f"{field}: must be a mapping")
        for key, text in entries.items():
            if not isinstance(key, str) or not schema.DATA_KEY.fullmatch(key):
                raise ManifestError(
                    f"{field}: a key is invalid; use only letters, digits, dashes, dots and underscores"
                )
            if not isinstance(text, str | None):
                raise ManifestError(f"{field}.{key}: must be a string; put it in quotes")
            values[key] = (text or "").encode()
            if field == encoded_field:
                values[key] = _from_base64(values[key], f"{field}.{key}", text_field)
    return values


def _from_base64(data: bytes, path: str, text_field: str) -> bytes:
    """Decode the field at `path`, ignoring line breaks. The error suggests `text_field`, which
    takes plain text.
    """
    try:
        return base64.b64decode(re.sub(rb"[\r\n]", b"", data), validate=True)
    except binascii.Error:
        raise ManifestError(
            f"{path}: is not valid base64; encode it, or put the text in {text_field}"
        ) from None
