"""Stores the manifests' definitions in a broker and starts their runs, in place of the operator."""

import contextlib
from collections.abc import Iterable, Iterator, Sequence

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_local import steps
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_manifests import convert, definitions, dependencies, field_paths, resources
from anvilmq_manifests.resources import FLOW_TEMPLATE, QUEUE
from anvilmq_proto.v1.flow_template_service_pb2 import (
    RunFlowTemplateRequest,
    UpsertFlowTemplateRequest,
)
from anvilmq_proto.v1.scheduler_service_pb2 import UpsertSchedulerRequest


class Definitions:
    """The requests that store the queues and templates of a bundle. Several brokers can get them.

    If `only` is set, just the template that this resource runs, if any, and those nested in it are
    included. All the queues are included in either case. Creating this raises ManifestError.
    """

    def __init__(self, bundle: Bundle, only: Resource | None = None) -> None:
        templates = bundle.of(FLOW_TEMPLATE)
        if only is not None:
            outermost = steps.template_of(bundle, only)
            templates = [] if outermost is None else [outermost]
        self._queues = [
            (queue, definitions.queue(queue.name, queue.spec)) for queue in bundle.of(QUEUE)
        ]
        # Each nested template is stored before the templates that run it.
        self._templates = [
            (template, definitions.template(template.name, template.spec))
            for template in _inner_first(bundle, templates)
        ]

    async def apply(self, admin: Admin) -> None:
        """Store the queues and templates in the broker. Raises ManifestError."""
        await self.apply_queues(admin)
        for template, message in self._templates:
            with blamed_on(template):
                await admin.upsert_flow_template(UpsertFlowTemplateRequest(template=message))

    async def apply_queues(self, admin: Admin) -> None:
        """Store only the queues. Raises ManifestError."""
        for queue, request in self._queues:
            with blamed_on(queue):
                await admin.apply_queue(request)


def in_dependency_order(schedulers: Iterable[Resource]) -> list[Resource]:
    """Put each scheduler after those that it waits for."""
    by_name = {scheduler.name: scheduler for scheduler in schedulers}
    after = {
        name: [dependency["scheduler"] for dependency in scheduler.spec.get("after") or ()]
        for name, scheduler in by_name.items()
    }
    return [by_name[name] for name in dependencies.in_order(after)]


async def apply_scheduler(admin: Admin, scheduler: Resource, *, is_suspended: bool) -> list[str]:
    """Store a scheduler, and return the warnings about its schedule. Raises ManifestError."""
    message = definitions.scheduler(scheduler.name, scheduler.spec)
    if is_suspended:
        message.spec.suspended = True
    with blamed_on(scheduler):
        response = await admin.upsert_scheduler(
            UpsertSchedulerRequest(scheduler=message, reject_mistakes=True)
        )
    warnings = list(response.warnings)
    schedule = message.spec.schedule
    if not schedule.cron:
        return warnings
    preview = await admin.preview_schedule(convert.warnings_request(schedule))
    warnings += [str(scheduler.error(f"spec.schedule: {text}")) for text in preview.warnings]
    return warnings


def run_request(run: Resource) -> RunFlowTemplateRequest:
    """Return the request that starts a FlowRun."""
    spec = resources.parse(run.spec, resources.RunSpec)
    return RunFlowTemplateRequest(
        template=spec.template_ref.name,
        parameters_json=definitions.compact_json(spec.params).decode(),
        version=spec.template_ref.version,
    )


async def start_run(admin: Admin, run: Resource, *, run_key: str) -> str:
    """Start a FlowRun, and return its flow's ID. Raises ManifestError."""
    request = run_request(run)
    request.run_key = run_key
    with blamed_on(run):
        return (await admin.run_flow_template(request)).flow_id


def _inner_first(bundle: Bundle, templates: Sequence[Resource]) -> list[Resource]:
    """Return the templates and all those nested in them, with inner ones before outer ones.

    Each is listed once. The templates must not form a cycle.
    """
    ordered: dict[str, Resource] = {}

    def visit(template: Resource) -> None:
        if template.name in ordered:
            return
        for nested in list(steps.nested_templates(bundle, template)):
            visit(nested)
        ordered[template.name] = template

    for template in templates:
        visit(template)
    return list(ordered.values())


@contextlib.contextmanager
def blamed_on(resource: Resource) -> Iterator[None]:
    """Turn the broker's rejection of a call in the block into a ManifestError about this resource.

    The error names the resource's file, and uses the manifest's field names instead of the
    request's.
    """
    try:
        yield
    except errors.Unavailable:
        raise  # An unreachable broker is not the resource's fault.
    except errors.CallError as error:
        problems = [
            f"{field}: {_without_field(field, text)}" for field, text in error.fields.items()
        ]
        message = "; ".join(problems) if problems else error.message
        # The request's parameters_json field is called spec.params in a manifest.
        message = message.replace("parameters_json: ", "spec.params: ", 1)
        document = {"kind": resource.kind, "spec": resource.spec}
        raise resource.error(field_paths.translate(message, document)) from None


def _without_field(field: str, text: str) -> str:
    """Remove a leading "name: " from an error's text if it only repeats the end of the field's
    path.
    """
    head, _, problem = text.partition(": ")
    return problem if problem and field.endswith(head) else text
