"""Recurring definitions in files: read, checked as far as that goes without a broker, and made into requests.

A document is one of three: a JobScheduler manifest; the same without the envelope, `name` and `description` beside what
a manifest has in `spec`; or a definition in proto JSON, as `schedule get -o yaml` prints it. YAML or JSON, several
documents a file, lists of them, or `items`.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from anvilmq.cli.input import documents
from anvilmq.cli.input.documents import (
    Count,
    Entry,
    Instant,
    JobTemplate,
    Part,
    Problem,
    Seconds,
    SomeSeconds,
    check_job,
    check_name,
    converted,
    from_proto_json,
    job_of,
    manifest,
    thousandfold,
)
from anvilmq_proto.v1 import scheduler_service_pb2 as pb

if TYPE_CHECKING:
    from anvilmq.cli.output.terminal import Terminal

KIND: Final = "JobScheduler"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class TemplateRef(Part):
    """A flow template by name."""

    name: str


class Flow(Part):
    """The flow that a tick makes."""

    template_ref: TemplateRef
    params: dict[str, Any] = msgspec.field(default_factory=dict)


class Content(Part):
    """What stands in the `spec` of a manifest. deletion_policy concerns the operator alone."""

    schedule: str | None = None
    every_seconds: SomeSeconds | None = None
    offset_seconds: Seconds = 0
    time_zone: str = ""
    start_time: Instant | None = None
    end_time: Instant | None = None
    limit: Count | None = None
    jitter_seconds: Seconds = 0
    suspend: bool | None = None
    concurrency_policy: Literal["Allow", "Forbid", "Replace"] = "Allow"
    starting_deadline_seconds: SomeSeconds | None = None
    catch_up_policy: Literal["Latest", "None", "All"] = "Latest"
    max_catch_up_runs: Annotated[int, Meta(ge=1, le=1_000)] | None = None
    job_template: JobTemplate | None = None
    flow: Flow | None = None
    deletion_policy: Literal["Delete", "Retain"] = "Delete"


class Plain(Content, kw_only=True):
    """A definition without an envelope."""

    name: str
    description: str = ""


def read(path: str, terminal: Terminal) -> Iterator[Entry[pb.Scheduler]]:
    """The definitions of a file, of stdin for "-". UsageProblem when it cannot be read at all."""
    return documents.read(path, terminal, definition)


def definition(document: Any) -> pb.Scheduler:
    """The definition that a document is. Raises Problem."""
    if not isinstance(document, dict):
        raise Problem("is no mapping; write name, schedule and jobTemplate, or a JobScheduler manifest")
    if "kind" in document or "apiVersion" in document:
        name, content = manifest(document, KIND, Content)
        return _scheduler(name, "", content)
    if "spec" in document:
        return _proto_json(document)
    plain = converted(document, Plain)
    return _scheduler(plain.name, plain.description, plain)


def _scheduler(name: str, description: str, content: Content) -> pb.Scheduler:
    check_name(name)
    spec = pb.SchedulerSpec(
        schedule=_schedule(content),
        concurrency_policy=f"CONCURRENCY_POLICY_{content.concurrency_policy.upper()}",
        catch_up=f"CATCH_UP_POLICY_{content.catch_up_policy.upper()}",
        max_catch_up_runs=content.max_catch_up_runs,
        starting_deadline_ms=thousandfold(content.starting_deadline_seconds),
        description=description,
    )
    if content.suspend is not None:
        spec.suspended = content.suspend
    if content.job_template is not None and content.flow is not None:
        raise Problem("flow: excludes jobTemplate; leave one of them out")
    if content.job_template is None and content.flow is None:
        raise Problem("needs one of jobTemplate and flow")
    if content.job_template is not None:
        spec.job.CopyFrom(job_of(content.job_template, "jobTemplate"))
    elif content.flow is not None:
        check_name(content.flow.template_ref.name, "flow.templateRef.name")
        spec.flow.template = content.flow.template_ref.name
        spec.flow.parameters_json = msgspec.json.encode(content.flow.params).decode()
    return pb.Scheduler(name=name, spec=spec)


def _schedule(content: Content) -> pb.Schedule:
    message = pb.Schedule(limit=content.limit or 0, jitter_ms=content.jitter_seconds * 1_000)
    if content.schedule is not None and content.every_seconds is not None:
        raise Problem("everySeconds: excludes schedule; leave one of them out")
    if content.schedule is None and content.every_seconds is None:
        raise Problem('needs one of schedule, such as "0 2 * * *", and everySeconds')
    if content.schedule is not None:
        check_cron(content.schedule)
        if content.offset_seconds:
            raise Problem("offsetSeconds: is for everySeconds; leave it out with schedule")
        message.cron, message.time_zone = content.schedule, content.time_zone
    elif content.every_seconds is not None:
        if content.time_zone not in {"", "Etc/UTC"}:
            raise Problem("timeZone: everySeconds is counted in UTC; leave timeZone out, or write a schedule")
        if content.offset_seconds >= content.every_seconds:
            raise Problem(f"offsetSeconds: must be below everySeconds, which is {content.every_seconds}")
        message.every_ms, message.offset_ms = content.every_seconds * 1_000, content.offset_seconds * 1_000
    if content.start_time and content.end_time and content.end_time < content.start_time:
        raise Problem("endTime: must not lie before startTime")
    message.start_at_ms, message.end_at_ms = _ms(content.start_time), _ms(content.end_time)
    return message


def check_cron(text: str) -> None:
    """The shape of an expression; what it means, the broker knows. Raises Problem."""
    fields = text.split()
    if "TZ=" in text.upper():
        raise Problem("schedule: write the zone as timeZone, not into the expression")
    if text.startswith("@"):
        if len(fields) != 1 or fields[0] in {"@every", "@reboot"}:
            raise Problem(f"schedule: {text!r} is not known; write @daily and the like, or everySeconds")
    elif len(fields) not in {5, 6}:
        found = "1 field" if len(fields) == 1 else f"{len(fields)} fields"
        raise Problem(f"schedule: {text!r} has {found}; write minute hour day month weekday, or six with seconds first")


def _ms(moment: datetime | None) -> int:
    return 0 if moment is None else round((moment - _EPOCH).total_seconds() * 1_000)


def _proto_json(document: dict[str, Any]) -> pb.Scheduler:
    message = from_proto_json(document, pb.Scheduler(), ("name", "spec"))
    check_name(message.name)
    if message.spec.HasField("job"):
        check_job(message.spec.job, "spec.job")
    return message
