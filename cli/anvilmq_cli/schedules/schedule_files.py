"""Validates schedule documents and converts them to protobuf messages."""

import contextlib
from collections.abc import Iterable, Mapping
from typing import Any

import msgspec

from anvilmq_cli.input import manifest_warnings
from anvilmq_manifests import admission, convert, validation, workspaces
from anvilmq_manifests.specs import ManifestError, SchedulerSpec
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler


class _BareSpec(SchedulerSpec, frozen=True, kw_only=True):
    name: str
    description: str = ""


def to_scheduler(document: Any) -> Scheduler:
    """Convert a manifest, a bare spec or protobuf JSON. Raises ManifestError if the document is
    invalid.
    """
    if validation.is_manifest(document):
        scheduler = validation.from_manifest(document, "JobScheduler", SchedulerSpec, _build)
        manifest_warnings.check("JobScheduler", document, _BareSpec)
    elif "spec" in document:
        scheduler = validation.from_proto_json(document, Scheduler(), ("name", "spec"))
        if scheduler.spec.HasField("job"):
            validation.check_job(scheduler.spec.job, "spec.job")
    else:
        spec = validation.decode(document, _BareSpec)
        scheduler = _build(spec.name, spec)
        manifest_warnings.check("JobScheduler", document, _BareSpec)
        scheduler.spec.description = spec.description
    validation.check_name(scheduler.name, "metadata.name" if "metadata" in document else "name")
    return scheduler


def warnings(document: Any, templates: Mapping[str, workspaces.Outline]) -> list[str]:
    """List the likely mistakes in a valid document. `templates` has those that it may run."""
    is_protobuf_json = "spec" in document and not validation.is_manifest(document)
    if is_protobuf_json:
        return []  # The checks understand only the manifest's field names.
    return manifest_warnings.collect("JobScheduler", document, _BareSpec, templates)


def template_outlines(documents: Iterable[Any]) -> dict[str, workspaces.Outline]:
    """Summarize the valid FlowTemplates among some documents, by name."""
    outlines = {}
    for document in documents:
        match document:
            case {"kind": "FlowTemplate", "metadata": {"name": str(name)}}:
                with contextlib.suppress(ManifestError):
                    outlines[name] = workspaces.outline(admission.check_spec(document, name))
    return outlines


def _build(name: str, spec: SchedulerSpec) -> Scheduler:
    """Validate a scheduler's spec, and convert it to a protobuf message. Raises ManifestError."""
    validation.check_scheduler(spec)
    scheduler = convert.scheduler(name, spec, msgspec.json.encode)
    if spec.end_time and scheduler.spec.schedule.end_at_ms < scheduler.spec.schedule.start_at_ms:
        raise ManifestError("endTime: must not be earlier than startTime")
    return scheduler
