"""Keeps an older broker from silently ignoring the newer fields of a request."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from google.protobuf.message import Message

from anvilmq import errors
from anvilmq._transport import Transport, method_returning
from anvilmq_proto.v1.flow_template_service_pb2 import (
    PARAMETER_TYPE_ARRAY,
    PARAMETER_TYPE_OBJECT,
    FlowTemplate,
)
from anvilmq_proto.v1.scheduler_service_pb2 import REPAIR_INCLUSION_MANUAL, RepairSchedulerRequest
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse
from anvilmq_proto.v1.types_pb2 import JobPolicy, JobSpec

_FIELDS_OF_FEATURE: Final = {
    "any_conditions": "StepCondition.any",
    "approvals": "ListFlowsRequest.awaiting_approval",
    "backfill": "TriggerSchedulerRequest.tick_at_ms",
    "blocked_jobs": "ReportProgressRequest.blocked",
    "calendars": """Schedule.extra_crons Schedule.every_weeks Schedule.exclude_dates
        Schedule.business_day""",
    "child_removal": """DeleteJobRequest.keep_for_parent CleanQueueRequest.remove_parents
        CleanQueueRequest.keep_for_parent ObliterateQueueRequest.keep_for_parent""",
    "compensated_retries": "RetryJobsRequest.skip_compensated RedriveJobsRequest.skip_compensated",
    "compound_conditions": "StepCondition.greater_than_json StepCondition.less_than_json StepCondition.all",
    "custom_id_lists": "JobFilter.custom_ids",
    "custom_ids": "JobSpec.custom_id JobFilter.custom_id GetJobRequest.custom_id",
    "dead_letters": "QueueConfig.dead_letter_queue QueueConfig.dead_letter_job",
    "done_steps": "RetryFlowRequest.done_step RetryFlowRequest.done_result_json",
    "done_ticks": "MarkTicksDoneRequest.name TriggerSchedulerRequest.dry_run",
    "durable_handlers": "RetryJobRequest.restart AddFlowMergeRequest.call Settlement.waits",
    "durable_outcomes": "SignalJobRequest.message_id",
    "event_job_lists": "WatchEventsRequest.job_ids",
    "failure_filters": """JobFilter.search_contents JobFilter.error JobFilter.error_group JobFilter.retrying
        JobFilter.finished_after_at_ms JobFilter.worker_id ListJobsRequest.by_finish_time ListJobsRequest.group_errors""",
    "flow_history": "FlowTarget.history",
    "flow_times": "ListFlowsRequest.created_after_at_ms ListFlowsRequest.created_before_at_ms",
    "graph_composition": """FlowNode.template Graph.finally_steps Graph.timeout_ms Graph.finally_timeout_ms
        Step.template Step.max_failures""",
    "graph_results": "Graph.result_json",
    "patches": "Settlement.cancel_calls",
    "graphs": "FlowNode.graph",
    "job_controls": """RetryJobRequest.if_state RetryJobRequest.keep_attempts RetryJobRequest.lifo
        RetryJobsRequest.keep_attempts Settlement.uncounted ReportProgressRequest.without_lease
        AppendJobLogsRequest.without_lease AppendJobLogsRequest.keep_lines DrainQueueRequest.include_started
        DrainQueueRequest.remove_parents CleanQueueRequest.include_ids ObliterateQueueRequest.remove_schedulers""",
    "job_history": "JobSpec.history",
    "list_ranges": """ListSchedulersRequest.range GetChildrenValuesRequest.states GetChildrenValuesRequest.skip
        GetChildrenValuesRequest.limit ListWorkersRequest.count_only ListGroupsRequest.count_only""",
    "match_key_only": "JobSpec.match_key_only Graph.match_key_only",
    "parent_ids": "AddFlowMergeRequest.job_id",
    "pinned_runs": "FlowTemplate.update_policy",
    "priority_filters": "JobFilter.prioritized CleanQueueRequest.prioritized GetQueueRequest.count_prioritized",
    "ranges": """JobFilter.priority JobFilter.due_before_at_ms ListJobsRequest.skip ListJobsRequest.omit_payloads
        ListJobLogsRequest.skip GetChildrenValuesRequest.omit_values""",
    "redrive": "QueueConfig.dead_letter_expired",
    "redrive_plans": "RedriveJobRequest.dry_run",
    "removed_handlers": "CancelJobRequest.handler_removed",
    "repairs": "RepairSchedulerRequest.name CancelRepairRequest.name",
    "retention_counts": "JobPolicy.keep_completed JobPolicy.keep_failed SettleJobsRequest.retention",
    "recreate_policy": "RunRecord.kept ListRunRecordsRequest.names",
    "retry_plans": "RetryFlowRequest.done_steps PlanRetryRequest.flow PlanRetryRequest.job",
    "run_limits": "FlowTemplate.concurrency",
    "run_times": "RunFlowTemplateRequest.run_time_ms RunFlowTemplateRequest.time_zone",
    "safe_retries": "RetryFlowRequest.done_results_json",
    "scheduler_deadlines": "SchedulerSpec.overdue_after_ms SchedulerSpec.latest_waits",
    "stopped_handlers": "Settlement.timed_out",
    "strict_rate_limits": "RateLimit.strict",
    "template_versions": "FlowTemplate.version RunFlowTemplateRequest.version",
    "tick_history": "ListTicksRequest.name RunFlowTemplateRequest.repeats_flow_id",
    "trigger_inputs": "TriggerSchedulerRequest.data_json TriggerSchedulerRequest.parameters_json",
    "waiting_definitions": "ReleaseDefinitionRequest.await_resource",
    "worker_settings": "ClaimJobsRequest.lease_ms ClaimJobsRequest.max_stalled RateLimitForRequest.reset_worker_limits",
}
FEATURE_OF_FIELD: Final = {
    f"anvilmq.v1.{field}": feature
    for feature, fields in _FIELDS_OF_FEATURE.items()
    for field in fields.split()
}
"""The feature that each newer request field needs. A test compares this table with the API of each
release.
"""
_DESCRIPTIONS: Final = {
    "graph": "a flow with steps",
    **dict.fromkeys(("done_step", "done_result_json"), "marking a step as done"),
    **dict.fromkeys(("created_after_at_ms", "created_before_at_ms"), "listing flows by time"),
    "done_steps": "marking several steps as done",
    "done_results_json": "giving results to several steps",
    "tick_at_ms": "backfill",
    **dict.fromkeys(("run_time_ms", "time_zone"), "setting a run's time or time zone"),
    **dict.fromkeys(
        ("anvilmq.v1.PlanRetryRequest.flow", "anvilmq.v1.PlanRetryRequest.job"),
        "a dry run of a retry",
    ),
    "anvilmq.v1.ListTicksRequest.name": "a schedule's history",
    **dict.fromkeys(
        ("anvilmq.v1.RepairSchedulerRequest.name", "anvilmq.v1.CancelRepairRequest.name"),
        "repairing a schedule",
    ),
    "anvilmq.v1.MarkTicksDoneRequest.name": "marking ticks as done",
    "anvilmq.v1.TriggerSchedulerRequest.dry_run": "a dry run of a schedule's run",
    "anvilmq.v1.TriggerSchedulerRequest.data_json": "running a schedule with other data",
    "anvilmq.v1.TriggerSchedulerRequest.parameters_json": "running a schedule with other parameters",
    "extra_crons": "a schedule with several expressions",
    "every_weeks": "a schedule that skips weeks",
    "exclude_dates": "a schedule with excluded dates",
    "business_day": "a schedule on business days",
    "message_id": "sending a message",
    "result_json": "a graph's own result",
    "all": "a list of conditions",
    "any": "a choice of conditions",
    "greater_than_json": "comparing numbers",
    "less_than_json": "comparing numbers",
}

OF_JOBS: Final = frozenset({"custom_ids", "match_key_only", "retention_counts"})
_JOB_TAGS: Final = (
    JobSpec(custom_id="x").SerializeToString()[:-2],
    JobSpec(match_key_only=True).SerializeToString(),
    JobPolicy(keep_completed=0).SerializeToString()[:-1],
    JobPolicy(keep_failed=0).SerializeToString()[:-1],
)
_find_job_tag: Final = re.compile(b"|".join(map(re.escape, _JOB_TAGS))).search


async def check(transport: Transport, request: Message, timeout_s: float) -> None:
    """Raise Unimplemented if the broker would apply the request only in part."""
    if needed := of_message(request):
        method = method_returning(GetServerInfoResponse)
        require(needed, await transport.unary(method, GetServerInfoRequest(), timeout_s=timeout_s))


def require(needed: Mapping[str, str], info: GetServerInfoResponse) -> None:
    """Raise Unimplemented unless the broker has the feature that each field needs."""
    if missing := [field for field, feature in needed.items() if feature not in info.features]:
        raise errors.Unimplemented(
            f"{min(missing)} needs a newer broker than {info.version}. Upgrade the broker."
        )


def of_message(message: Message) -> dict[str, str]:
    """Return the broker features that a message needs, including those of its nested messages.

    Each key describes a field for an error message, and its value is the name of the feature.
    """
    # A template can also need a feature for a reference in its text, such as
    # `$(params.database.host)`.
    needed = _of_parameter_fields(message) if isinstance(message, FlowTemplate) else {}
    if isinstance(message, RepairSchedulerRequest) and REPAIR_INCLUSION_MANUAL in message.include:
        needed["including the ticks of manual runs"] = "done_ticks"
    for field, value in message.ListFields():
        feature = FEATURE_OF_FIELD.get(field.full_name)
        # A queue setting of 0 or false needs no feature, because an older broker has it off anyway.
        is_disabled_queue_setting = feature and not value and "QueueConfig" in field.full_name
        if feature and not is_disabled_queue_setting:
            description = _DESCRIPTIONS.get(field.full_name) or _DESCRIPTIONS.get(
                field.name, field.name
            )
            needed[description] = feature
        if isinstance(value, Message):
            needed |= of_message(value)
        elif field.message_type and not isinstance(value, Mapping):
            # This is a repeated field of messages.
            for part in value:
                needed |= of_message(part)
    return needed


def _of_parameter_fields(template: FlowTemplate) -> dict[str, str]:
    """Find the references to a part of a parameter, which an older broker would reject as unknown
    placeholders.
    """
    types = (PARAMETER_TYPE_OBJECT, PARAMETER_TYPE_ARRAY)
    if not (
        names := "|".join(re.escape(one.name) for one in template.parameters if one.type in types)
    ):
        return {}
    # The broker does not replace an escaped reference, or one that is the key of a JSON object.
    pattern = rf'(?<!\$)\$\(params\.(?:{names})\.[^()"]+\)(?![^"]*"\s*:)'
    match = re.search(pattern.encode(), template.root.SerializeToString())
    return {match[0].decode(errors="replace"): "parameter_fields"} if match else {}


def of_encoded(encoded: bytes, message_type: type[Message] = JobSpec) -> dict[str, str]:
    """Like `of_message` for the options of jobs, but much cheaper for the usual job that has no
    newer ones.
    """
    return of_message(message_type.FromString(encoded)) if _find_job_tag(encoded) else {}
