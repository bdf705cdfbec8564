"""Validates schedule documents and converts them to protobuf messages."""

from typing import Any

import msgspec

from anvilmq.manifests import convert, pitfalls
from anvilmq.manifests.specs import ManifestError, SchedulerSpec
from anvilmq_cli.input import validation
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler


class _BareSpec(SchedulerSpec, frozen=True, kw_only=True):
    name: str
    description: str = ""


def to_scheduler(document: Any) -> Scheduler:
    """Convert a manifest, a bare spec or protobuf JSON. Raises ManifestError if the document is invalid."""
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
    """List the likely mistakes in a valid document."""
    if validation.is_manifest(document):
        spec = validation.without_empty_fields(document["spec"], SchedulerSpec)
        return [f"spec.{warning}" for warning in pitfalls.of_scheduler(spec)]
    if "spec" in document:
        return []
    return pitfalls.of_scheduler(validation.without_empty_fields(document, _BareSpec))


def _build(name: str, spec: SchedulerSpec) -> Scheduler:
    _check_timing(spec)
    if (spec.job_template is None) == (spec.flow is None):
        raise ManifestError("jobTemplate: set exactly one of jobTemplate and flow")
    if spec.job_template:
        validation.check_job(spec.job_template, "jobTemplate")
    if spec.flow:
        validation.check_name(spec.flow.template_ref.name, "flow.templateRef.name")
    scheduler = convert.scheduler(name, spec, msgspec.json.encode)
    if spec.end_time and scheduler.spec.schedule.end_at_ms < scheduler.spec.schedule.start_at_ms:
        raise ManifestError("endTime: must not be earlier than startTime")
    return scheduler


def _check_timing(spec: SchedulerSpec) -> None:
    if (spec.schedule is None) == (spec.every_seconds is None):
        raise ManifestError('schedule: set exactly one of schedule (such as "0 2 * * *") and everySeconds')
    if spec.schedule is not None:
        if "TZ=" in spec.schedule.upper():
            raise ManifestError("schedule: cannot include a time zone; set timeZone instead")
        if not spec.schedule.startswith("@") and len(spec.schedule.split()) not in {5, 6}:
            expected = "5 fields (minute hour day month weekday) or 6 with seconds first"
            raise ManifestError(f"schedule: expected {expected}, got {spec.schedule!r}")
        if spec.offset_seconds:
            raise ManifestError("offsetSeconds: can only be used with everySeconds")
    if spec.every_seconds is not None:
        if spec.time_zone not in {"", "Etc/UTC"}:
            raise ManifestError("timeZone: everySeconds always uses UTC; remove timeZone or use schedule instead")
        if spec.offset_seconds >= spec.every_seconds:
            raise ManifestError(f"offsetSeconds: must be less than everySeconds ({spec.every_seconds})")
