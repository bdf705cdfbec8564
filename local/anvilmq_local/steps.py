"""Lists the jobs that a run can contain, and finds the handler of each in the manifests."""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from anvilmq_local import step_names
from anvilmq_local.bundle import Bundle, Resource
from anvilmq_local.patterns import ANY_INDEX
from anvilmq_local.step_names import Names, Part
from anvilmq_manifests import inline, pod_checks, resources, schema
from anvilmq_manifests.resources import FLOW_RUN, FLOW_TEMPLATE, JOB_SCHEDULER, WORKER_POOL
from anvilmq_pods.handlers import Handler, with_queues

Target = tuple[str, str]
"""The queue and the name of a job."""


class DefinedHandler(NamedTuple):
    """A pod or HTTP handler, with the resource and the field path that define it."""

    handler: Handler
    resource: Resource
    field: str


class LocalStep(NamedTuple):
    """A step of a run, or the job of a scheduler.

    Attributes:
        names: The names of its jobs, with ANY_INDEX in place of each item's index.
        target: Its job, or None for an approval or a nested template.
        field: Its path in the resource.
    """

    names: Names
    target: Target | None
    resource: Resource
    field: str
    is_approval: bool = False

    @property
    def path(self) -> str:
        """The names of the enclosing steps and its own, without the indexes of items."""
        return self.names.paths[1]


def handlers(bundle: Bundle) -> dict[Target, DefinedHandler]:
    """Return the pod and HTTP handlers in schedulers, templates and pools by queue and job name.

    Raises ManifestError.
    """
    defined = {}
    for resource in bundle.of(WORKER_POOL, JOB_SCHEDULER, FLOW_TEMPLATE):
        jobs = pod_checks.jobs(resource.kind, resource.spec)
        fields = [field for field, job in jobs if "pod" in job or "http" in job]
        try:
            # `fields` and `_handlers_in` both follow the order of the spec, so `zip` pairs each
            # handler with the path that defines it.
            for field, handler in zip(fields, _handlers_in(resource), strict=True):
                for queue in handler.queues:
                    defined[queue, handler.name] = DefinedHandler(
                        handler, resource, f"spec.{field}"
                    )
        except ValueError as error:  # `_handlers_in` has found an invalid handler.
            raise resource.error(f"spec.handlers: {error}") from None
    return defined


def _handlers_in(resource: Resource) -> list[Handler]:
    """Parse a WorkerPool's handlers, or the inline handlers of a template or a scheduler."""
    if resource.kind != WORKER_POOL:
        # The resource was never in a cluster, so its UID is a placeholder.
        owner = {"kind": resource.kind, "name": resource.name, "uid": "local"}
        items = inline.handlers(resource.kind, resource.name, resource.spec)
        return [_parse(item | {"owner": owner}) for item in items]
    items_in_pool = resource.spec.get("handlers", ())
    if any(("pod" in item) == ("http" in item) for item in items_in_pool):
        raise ValueError("each handler needs exactly one of pod and http")
    return with_queues([_parse(item) for item in items_in_pool], tuple(resource.spec["queues"]))


def _parse(item: Mapping[str, Any]) -> Handler:
    """Convert a handler's fields to a Handler, after checking any pod against its schema."""
    if "pod" in item:
        item = {**item, "pod": schema.check(item["pod"], schema.POD, "pod")}
    return resources.parse(item, Handler)


def template_of(bundle: Bundle, entry: Resource) -> Resource | None:
    """Return the template that a FlowRun or a scheduler runs. A template is returned itself.

    Return None for a scheduler that adds a single job. Raises ManifestError if the template is
    missing.
    """
    if entry.kind == FLOW_RUN:
        return bundle.template(entry.spec["templateRef"]["name"], entry, "spec.templateRef.name")
    if entry.kind == JOB_SCHEDULER and "flow" in entry.spec:
        return bundle.template(
            entry.spec["flow"]["templateRef"]["name"], entry, "spec.flow.templateRef.name"
        )
    return entry if entry.kind == FLOW_TEMPLATE else None


def nested_templates(bundle: Bundle, template: Resource) -> Iterator[Resource]:
    """Yield the templates that a template's own steps run. Raises ManifestError."""
    for field, step in _own_steps(template):
        if "template" in step:
            yield bundle.template(step["template"]["name"], template, f"{field}.template.name")


def reachable(bundle: Bundle, entry: Resource) -> list[LocalStep]:
    """Return every step that a run of a template, a FlowRun or a scheduler can contain.

    Raises ManifestError.
    """
    template = template_of(bundle, entry)
    if template is not None:
        return list(_steps_in(bundle, template, parents=(), outer=()))
    # Without a template, this is a scheduler that adds a single job.
    job = entry.spec["jobTemplate"]
    # A job that defines its own pod or request names no queue, so its queue and name derive from
    # the scheduler's name.
    inline_target = (inline.scheduler_queue(entry.name), entry.name)
    return [_single_job(_target(job, inline_target), entry, "spec.jobTemplate")]


def list_all(bundle: Bundle) -> list[LocalStep]:
    """Return the steps of every template, and the jobs of every scheduler and pool.

    Raises ManifestError.
    """
    listed = []
    for resource in bundle.of(FLOW_TEMPLATE, JOB_SCHEDULER, FLOW_RUN):
        # Skip a FlowRun or a scheduler that runs a template, because that template lists the same
        # steps.
        if resource.kind == FLOW_TEMPLATE or template_of(bundle, resource) is None:
            listed += reachable(bundle, resource)
    # Add the handlers that no step uses, such as a WorkerPool's.
    targets = {step.target for step in listed}
    for target, defined in handlers(bundle).items():
        if target not in targets:
            listed.append(_single_job(target, defined.resource, defined.field))
    return listed


def _single_job(target: Target, resource: Resource, field: str) -> LocalStep:
    """Return the Step for a job outside a template, whose path is its name."""
    _, job_name = target
    return LocalStep(step_names.build("", [Part(job_name)], job_name), target, resource, field)


def _steps_in(
    bundle: Bundle, template: Resource, parents: tuple[Part, ...], outer: tuple[str, ...]
) -> Iterator[LocalStep]:
    """Yield a template's steps, including those of nested templates, or its nodes if it is a tree.

    Args:
        parents: The path of the enclosing step. It is empty at the top level.
        outer: The names of the enclosing templates, outermost first.
    """
    if template.name in outer:
        raise template.error("spec.steps: the template runs itself; remove the step that does so")
    templates = (*outer, template.name)
    for field, step in _own_steps(template):
        parts = (*parents, Part(step["name"], starts_template=bool(parents)))
        if "forEach" in step:
            parts = (*parts, Part(ANY_INDEX, is_index=True))
        target = None
        job_name = ""
        if "job" in step:
            target = _target(step["job"], inline.step_target(template.name, step["name"]))
            _, job_name = target
        names = step_names.build(templates[0], parts, job_name)
        yield LocalStep(names, target, template, field, is_approval="signal" in step)
        if "template" in step:
            nested = bundle.template(step["template"]["name"], template, f"{field}.template.name")
            yield from _steps_in(bundle, nested, parts, templates)
    yield from _nodes_in(template, parents, outermost=templates[0])


def _nodes_in(template: Resource, parents: tuple[Part, ...], outermost: str) -> Iterator[LocalStep]:
    """Yield a Step for each node of a tree template, which lists parents before their children.

    A node's path is its parent's path plus its own name. The root of a nested tree has the name of
    its template. In a tree that is not nested, the root has the name of its job, and is left out of
    the other paths: the root's child `a` has the path `a`, not `root.a`.
    """
    prefixes: dict[str, tuple[Part, ...]] = {}
    for index, node in enumerate(template.spec.get("nodes", ())):
        name = node["name"]
        job_name = node["job"]["name"]
        if index > 0:
            parts = (*prefixes[node["parent"]], Part(name))
            prefixes[name] = parts
        elif parents:
            parts = (*parents, Part(template.name, starts_template=True, tree_root=name))
            prefixes[name] = parts
        else:
            parts = (Part(job_name, tree_root=name),)
            prefixes[name] = ()
        names = step_names.build(outermost, parts, job_name)
        yield LocalStep(names, (node["job"]["queue"], job_name), template, f"spec.nodes[{index}]")


def _own_steps(template: Resource) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the path and the fields of each step and clean-up step, but not of nested steps."""
    for field in ("steps", "finally"):
        for index, step in enumerate(template.spec.get(field, ())):
            yield f"spec.{field}[{index}]", step


def _target(job: Mapping[str, Any], inline_target: Target) -> Target:
    """Return a job's queue and name, or `inline_target` if it defines its own pod or request."""
    return (job["queue"], job["name"]) if "queue" in job else inline_target
