"""Converts manifest specs to protobuf messages.

The caller supplies the JSON encoder because the broker hashes payload bytes. The operator sorts
keys and the CLI keeps the order in the file. Changing either would make an unchanged definition
look modified.
"""

import re
from collections.abc import Callable, Sequence
from datetime import datetime
from typing import Any

import msgspec

from anvilmq_common import references
from anvilmq_manifests import inline, pod_references, specs
from anvilmq_manifests.specs import ManifestError
from anvilmq_proto.v1 import (
    flow_template_service_pb2,
    queue_service_pb2,
    scheduler_service_pb2,
    types_pb2,
)

JsonEncoder = Callable[[Any], bytes]


def scheduler(
    name: str, spec: specs.SchedulerSpec, encode: JsonEncoder
) -> scheduler_service_pb2.Scheduler:
    """Convert a JobScheduler.

    Raises:
        ManifestError: The start or end time is not a valid timestamp.
    """
    job = spec.job_template and inline.resolve(
        spec.job_template, inline.scheduler_queue(name), name, "jobTemplate"
    )
    has_handler = job is not None and job.has_handler
    if spec.history and not (has_handler or spec.flow):
        remedy = "set the retention of the Queue instead"
        raise ManifestError(f"history: needs a jobTemplate with a pod or http, or a flow; {remedy}")
    # A delayed run has not started, so the next tick could always replace it.
    is_like_cronjob = (
        job is not None and has_handler and not job.delay_seconds and spec.catch_up_policy != "All"
    )
    waiting_runs = spec.waiting_runs or ("Latest" if is_like_cronjob else "All")
    message = scheduler_service_pb2.SchedulerSpec(
        schedule=_schedule(spec),
        job=_job(job, encode) if job else None,
        overdue_after_ms=_ms(spec.overdue_after_seconds),
        latest_waits=waiting_runs == "Latest",
        concurrency_policy=_enum_name("CONCURRENCY_POLICY", spec.concurrency_policy),
        catch_up=_enum_name("CATCH_UP_POLICY", spec.catch_up_policy),
        max_catch_up_runs=spec.max_catch_up_runs,
        starting_deadline_ms=_ms(spec.starting_deadline_seconds),
    )
    for dependency in spec.after:
        message.after.add(
            scheduler=dependency.scheduler, latest_only=dependency.require == "Latest"
        )
    if job is not None:
        message.job.data = references.unescape(message.job.data.decode()).encode()
    if job is not None and has_handler:
        _apply_run_limits(message, job, spec.history or specs.History())
    if spec.suspend is not None:
        message.suspended = spec.suspend
    if spec.flow:
        message.flow.template = spec.flow.template_ref.name
        message.flow.parameters_json = encode(spec.flow.params).decode()
    if spec.flow and spec.history:
        message.flow.history.CopyFrom(
            scheduler_service_pb2.RunHistory(**msgspec.structs.asdict(spec.history))
        )
    return scheduler_service_pb2.Scheduler(name=name, spec=message)


def _apply_run_limits(
    message: scheduler_service_pb2.SchedulerSpec, job: specs.JobTemplate, history: specs.History
) -> None:
    """Set the retention and the overdue time of a scheduler that defines its own handler."""
    policy = message.job.policy
    policy.keep_completed, policy.keep_failed = history.completed, history.failed
    if job.ttl_seconds_after_finished is None:
        policy.retain_completed_ms = policy.retain_failed_ms = -1
    if job.active_deadline_seconds and not message.overdue_after_ms:
        # Only the runner knows the deadline. The hour allows for a slow start.
        message.overdue_after_ms = (
            message.schedule.jitter_ms
            + (job.delay_seconds + job.active_deadline_seconds + 3_600) * 1_000
        )


def template(
    name: str, spec: specs.TemplateSpec, encode: JsonEncoder
) -> flow_template_service_pb2.FlowTemplate:
    """Convert a FlowTemplate, whose `steps` form a graph or whose `nodes` form a tree.

    Raises:
        ManifestError: Fields of the spec conflict, or the nodes do not form a tree with each parent
            listed before its children.
    """
    if spec.nodes and spec.steps:
        raise ManifestError("steps: cannot be combined with nodes; remove one of them")
    if not spec.nodes and not spec.steps:
        raise ManifestError("nodes: must contain at least the root node, unless the flow has steps")
    _check_workspace_size(spec)
    message = flow_template_service_pb2.FlowTemplate(
        name=name, parameters=[_parameter(param, encode) for param in spec.params]
    )
    if spec.update_policy == "NewRuns":
        message.update_policy = flow_template_service_pb2.UPDATE_POLICY_NEW_RUNS
        message.version = spec.version
    elif spec.version:
        raise ManifestError(
            "version: needs updatePolicy: NewRuns, so that an edit cannot change a run's version"
        )
    else:
        message.update_policy = flow_template_service_pb2.UPDATE_POLICY_ALL_RUNS
    if spec.concurrency is not None:
        if not spec.steps:
            raise ManifestError("concurrency: applies only to a graph; use steps instead of nodes")
        message.concurrency.limit = spec.concurrency.limit
        message.concurrency.timeout_ms = spec.concurrency.timeout_seconds * 1_000
        message.concurrency.key = spec.concurrency.key
        message.concurrency.name = spec.concurrency.name
    if spec.steps:
        message.root.graph.CopyFrom(_graph(name, spec, encode))
    else:
        _reject_graph_fields(spec)
        _fill_tree(message.root, spec.nodes, encode)
    return message


def _reject_graph_fields(spec: specs.TemplateSpec) -> None:
    """Raise ManifestError if a template with `nodes` sets a field that works only with `steps`."""
    has_time_limit = spec.timeout_seconds or spec.finally_timeout_seconds
    if spec.finally_steps or has_time_limit:
        raise ManifestError(
            "nodes: cannot be combined with finally or the time limits; use steps instead"
        )
    if spec.pod_defaults is not None or spec.result is not msgspec.UNSET:
        raise ManifestError(
            "nodes: cannot be combined with podDefaults or result; use steps instead"
        )


def _check_workspace_size(spec: specs.TemplateSpec) -> None:
    """Raise ManifestError if the size of the workspace refers to an undeclared parameter."""
    workspace_size = spec.workspace.size if spec.workspace else ""
    for used in specs.PARAMETER.findall(workspace_size):
        if all(param.name != used for param in spec.params):
            raise ManifestError(
                f"workspace.size: parameter {used!r} is not declared; add it to params"
            )


def _graph(name: str, spec: specs.TemplateSpec, encode: JsonEncoder) -> types_pb2.Graph:
    steps = [
        _step(_with_target(name, step, field), encode)
        for field, step in spec.steps_by_field.items()
    ]
    plan = pod_references.plan(spec)
    for step in (step for step in steps if step.name in plan.digests):
        step.job.headers[pod_references.TEXT_HEADER] = plan.digests[step.name]
        if step.name in plan.reserved:
            step.job.data = pod_references.attach(step.job.data, plan.reserved[step.name])
    return types_pb2.Graph(
        name=name,
        steps=steps[: len(spec.steps)],
        finally_steps=steps[len(spec.steps) :],
        timeout_ms=_ms(spec.timeout_seconds),
        finally_timeout_ms=_ms(spec.finally_timeout_seconds),
        result_json=_json(spec.result, encode),
    )


def _fill_tree(root: types_pb2.FlowNode, nodes: Sequence[specs.Node], encode: JsonEncoder) -> None:
    by_name: dict[str, types_pb2.FlowNode] = {}
    for index, node in enumerate(nodes):
        if node.job.has_handler:
            raise ManifestError(
                f"nodes[{index}].job: only steps can have a pod or http; set queue and name"
            )
        inline.resolve(node.job, "", "", f"nodes[{index}].job")
        if node.name in by_name:
            raise ManifestError(f"nodes[{index}].name: duplicate name {node.name!r}")
        if node.parent is None and index > 0:
            raise ManifestError(
                f"nodes[{index}].parent: is required on every node except the first"
            )
        if node.parent is not None and index == 0:
            raise ManifestError(
                "nodes[0].parent: the first node is the root and cannot have a parent"
            )
        if node.parent is not None and node.parent not in by_name:
            raise ManifestError(
                f"nodes[{index}].parent: {node.parent!r} must be the name of an earlier node"
            )
        policy = node.on_failure
        if policy is None and node.parent is not None:
            policy = "FailParent"
        on_failure = _enum_name("CHILD_FAILURE_POLICY", policy) if policy else None
        by_name[node.name] = root if node.parent is None else by_name[node.parent].children.add()
        by_name[node.name].CopyFrom(
            types_pb2.FlowNode(job=_job(node.job, encode), key=node.name, on_failure=on_failure)
        )


def queue(name: str, spec: specs.QueueSpec) -> queue_service_pb2.ApplyQueueRequest:
    """Convert a Queue. `name` is used unless the spec sets queueName."""
    config = queue_service_pb2.QueueConfig(
        paused=spec.paused,
        max_active=spec.max_active,
        max_jobs=spec.max_jobs,
        rate_limit=_rate_limit(spec.rate_limit),
        group_concurrency=spec.groups.concurrency,
        group_rate_limit=_group_rate_limit(spec.groups.rate_limit),
        on_group_failure=_enum_name("GROUP_FAILURE_POLICY", spec.groups.on_failure),
        ordering_delay_ms=spec.groups.ordering_delay_milliseconds,
        defaults=_policy(
            spec.job_defaults,
            max_starts=spec.job_defaults.max_starts,
            receipt_ttl_ms=_ms(spec.job_defaults.receipt_ttl_seconds),
            retain_completed_ms=_ms(spec.retention.completed_seconds),
            retain_failed_ms=_ms(spec.retention.failed_seconds),
        ),
        max_completed=spec.retention.max_completed,
        max_failed=spec.retention.max_failed,
        dead_letter_queue=spec.dead_letter.queue,
        dead_letter_job=spec.dead_letter.job,
    )
    if spec.dead_letter.expired:
        config.dead_letter_expired = True
    return queue_service_pb2.ApplyQueueRequest(queue=spec.queue_name or name, config=config)


def warnings_request(
    schedule: scheduler_service_pb2.Schedule,
) -> scheduler_service_pb2.PreviewScheduleRequest:
    """Return a preview request whose response has no warnings about upcoming clock changes."""
    request = scheduler_service_pb2.PreviewScheduleRequest(schedule=schedule, count=1)
    # Cron ticks fall on whole seconds, so a schedule that lasts only for this moment has none.
    moment_ms = schedule.start_at_ms // 1_000 * 1_000 + 1
    request.schedule.start_at_ms = moment_ms
    request.schedule.end_at_ms = moment_ms
    return request


def node_index(nodes: Sequence[specs.Node], path: str) -> int | None:
    """Return the index of the node at a path such as `root.children[1].job`, or None."""
    index, parent = 0, None
    for position in (0, *map(int, re.findall(r"\.children\[(\d+)\]", path))):
        children = [candidate for candidate, node in enumerate(nodes) if node.parent == parent]
        if position >= len(children):
            return None
        index = children[position]
        parent = nodes[index].name
    return index


def _schedule(spec: specs.SchedulerSpec) -> scheduler_service_pb2.Schedule:
    message = scheduler_service_pb2.Schedule(
        start_at_ms=_timestamp_ms("startTime", spec.start_time),
        end_at_ms=_timestamp_ms("endTime", spec.end_time),
        limit=spec.limit,
        jitter_ms=_ms(spec.jitter_seconds),
        every_weeks=spec.every_weeks,
        # Kustomize turns an unquoted date into a time at midnight.
        exclude_dates=[entry.removesuffix("T00:00:00Z") for entry in spec.exclude_dates],
        business_day=spec.business_day,
    )
    if spec.every_seconds:
        # The CRD always fills in a time zone, but the broker rejects one on an interval.
        message.every_ms, message.offset_ms = (
            spec.every_seconds * 1_000,
            spec.offset_seconds * 1_000,
        )
    else:
        message.cron, *extra_crons = spec.schedules or [spec.schedule or ""]
        message.extra_crons.extend(extra_crons)
        message.time_zone = spec.time_zone
    return message


def _with_target(template_name: str, step: specs.StepSpec, field: str) -> specs.StepSpec:
    job = step.job and inline.resolve(
        step.job, *inline.step_target(template_name, step.name), f"{field}.job"
    )
    return msgspec.structs.replace(step, job=job)


def _step(step: specs.StepSpec, encode: JsonEncoder) -> types_pb2.Step:
    message = types_pb2.Step(
        name=step.name,
        job=_job(step.job, encode) if step.job else None,
        signal=types_pb2.StepSignal(timeout_ms=_ms(step.signal.timeout_seconds))
        if step.signal
        else None,
        depends_on=step.depends_on,
        run_if=_enum_name("RUN_IF", step.run_if) if step.run_if else None,
        optional=step.optional,
        when=_condition(step.when, encode) if step.when else None,
        for_each_json=_json(step.for_each, encode),
        parallelism=step.parallelism,
        max_failures=step.max_failures,
    )
    if step.template:
        message.template.name = step.template.name
        message.template.parameters_json = encode(step.template.params).decode()
    return message


def _condition(when: specs.When, encode: JsonEncoder) -> types_pb2.StepCondition:
    return types_pb2.StepCondition(
        value_json=_json(when.value, encode),
        in_json=[encode(value).decode() for value in when.is_in],
        not_in_json=[encode(value).decode() for value in when.not_in],
        greater_than_json=_json(when.greater_than, encode),
        less_than_json=_json(when.less_than, encode),
        all=[_condition(part, encode) for part in when.all],
        any=[_condition(part, encode) for part in when.any],
    )


def _json(value: Any, encode: JsonEncoder) -> str | None:
    return None if value is msgspec.UNSET else encode(value).decode()


def _job(job: specs.JobTemplate, encode: JsonEncoder) -> types_pb2.JobSpec:
    retain_ms = _ms(job.ttl_seconds_after_finished)
    # Each restart of the runner releases a pod's job, which counts as a start.
    max_starts = None if job.pod is None else 10_000
    policy = _policy(
        job, retain_completed_ms=retain_ms, retain_failed_ms=retain_ms, max_starts=max_starts
    )
    return types_pb2.JobSpec(
        queue=job.queue,
        name=job.name,
        data=(job.data_json or "").encode() if job.data is msgspec.UNSET else encode(job.data),
        headers=job.headers,
        labels=job.labels,
        priority=job.priority,
        delay_ms=_ms(job.delay_seconds),
        group_id=job.group_id,
        custom_id=job.custom_id,
        policy=policy if policy.ByteSize() else None,
        expires_after_ms=_ms(job.expires_after_seconds),
    )


def _policy(job: specs.JobPolicy, **other_fields: Any) -> types_pb2.JobPolicy:
    return types_pb2.JobPolicy(
        max_attempts=job.max_attempts,
        backoff=_backoff(job.backoff) if job.backoff else None,
        lease_ms=_ms(job.lease_seconds),
        attempt_timeout_ms=_ms(job.attempt_timeout_seconds),
        max_stalled=job.max_stalled,
        **other_fields,
    )


def _rate_limit(limit: specs.RateLimit | None) -> types_pb2.RateLimit | None:
    if limit is None:
        return None
    return types_pb2.RateLimit(
        max=limit.max, window_ms=_ms(limit.window_seconds), strict=limit.strict
    )


def _group_rate_limit(limit: specs.GroupRateLimit | None) -> types_pb2.RateLimit | None:
    if limit is None:
        return None
    if (limit.window_seconds is None) == (limit.window_milliseconds is None):
        raise specs.ManifestError(
            "groups.rateLimit: set exactly one of windowSeconds and windowMilliseconds"
        )
    window_ms = limit.window_milliseconds or _ms(limit.window_seconds)
    return types_pb2.RateLimit(max=limit.max, window_ms=window_ms, strict=limit.strict)


def _backoff(backoff: specs.Backoff) -> types_pb2.Backoff:
    return types_pb2.Backoff(
        kind=_enum_name("BACKOFF_KIND", backoff.type),
        delay_ms=_ms(backoff.delay_seconds),
        max_delay_ms=_ms(backoff.max_delay_seconds),
        jitter=None if backoff.jitter_percent is None else backoff.jitter_percent / 100,
    )


def _parameter(param: specs.Param, encode: JsonEncoder) -> flow_template_service_pb2.FlowParameter:
    return flow_template_service_pb2.FlowParameter(
        name=param.name,
        type=_enum_name("PARAMETER_TYPE", param.type),
        default_json=_json(param.default, encode),
        description=param.description,
        enum_json=[encode(value).decode() for value in param.enum],
    )


def _enum_name(prefix: str, value: str) -> str:
    """Turn a manifest value such as FailParent into the protobuf name PREFIX_FAIL_PARENT."""
    return prefix + re.sub(r"(?=[A-Z])", "_", value).upper()


def _ms(seconds: int | None) -> int | None:
    return None if seconds is None else seconds * 1_000


def _timestamp_ms(field: str, text: str | None) -> int:
    if not text:
        return 0
    try:
        moment = datetime.fromisoformat(text.upper())
    except ValueError:
        moment = None
    if moment is None or moment.tzinfo is None:
        raise ManifestError(
            f"{field}: expected a time with a UTC offset, such as 2030-01-31T09:30:00Z, got {text!r}"
        )
    return round(moment.timestamp() * 1_000)
