"""Validates schedule documents and converts them to protobuf messages."""

from typing import Any

import msgspec

from anvilmq.manifests import admission, convert, pitfalls, pod_checks, validation
from anvilmq.manifests.specs import ManifestError, SchedulerSpec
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
    elif "spec" in document:
        scheduler = validation.from_proto_json(document, Scheduler(), ("name", "spec"))
        if scheduler.spec.HasField("job"):
            validation.check_job(scheduler.spec.job, "spec.job")
    else:
        spec = validation.decode(document, _BareSpec)
        scheduler = _build(spec.name, spec)
        scheduler.spec.description = spec.description
    validation.check_name(scheduler.name, "metadata.name" if "metadata" in document else "name")
    return scheduler


def warnings(document: Any) -> list[str]:
    """List the likely mistakes in a valid document, which is a JobScheduler manifest, a bare spec
    or protobuf JSON.
    """
    is_manifest = validation.is_manifest(document)
    is_protobuf_json = "spec" in document and not is_manifest
    if is_protobuf_json:
        return []  # The checks below understand only the manifest's field names.
    spec = validation.without_empty_fields(document.get("spec", document), _BareSpec)
    mistakes = [*pod_checks.problems("JobScheduler", spec), *pitfalls.of_scheduler(spec)]
    if not is_manifest:
        return mistakes
    return admission.with_warnings([f"spec.{mistake}" for mistake in mistakes], document)


def _build(name: str, spec: SchedulerSpec) -> Scheduler:
    """Validate a scheduler's spec, and convert it to a protobuf message. Raises ManifestError."""
    validation.check_scheduler(spec)
    scheduler = convert.scheduler(name, spec, msgspec.json.encode)
    if spec.end_time and scheduler.spec.schedule.end_at_ms < scheduler.spec.schedule.start_at_ms:
        raise ManifestError("endTime: must not be earlier than startTime")
    return scheduler
