"""Every field of a template, scheduler or queue comes back from `get -o yaml`, which `apply`
reports as unchanged.
"""

import json

import pytest
import yaml
from google.protobuf import json_format

from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate
from anvilmq_proto.v1.queue_service_pb2 import Queue, QueueConfig
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler, SchedulerSpec

POLICY = {
    "max_attempts": 4,
    "backoff": {"kind": "BACKOFF_KIND_FIXED", "delay_ms": 5, "max_delay_ms": 6, "jitter": 0.5},
    "lease_ms": 7_000,
    "attempt_timeout_ms": 8,
    "max_stalled": 9,
    "max_starts": 10,
    "retain_completed_ms": -1,
    "retain_failed_ms": 12,
    "receipt_ttl_ms": 13,
    "keep_completed": 14,
    "keep_failed": 0,
}
PLAIN = {"queue": "q", "name": "n"}
JOB = PLAIN | {
    "data": "eA==",
    "content_type": "text/plain",
    "headers": {"h": "1"},
    "labels": {"l": "2"},
    "priority": 3,
    "delay_ms": 4,
    "expires_after_ms": 5,
    "group_id": "g",
    "policy": POLICY,
}
LIFO = PLAIN | {"lifo": True, "policy": {"ignore_handler_limits": True}}
KEYED = {"idempotency_key": "k", "idempotency_mode": "IDEMPOTENCY_MODE_RELEASE_ON_FINISH"}
NODE_JOB = JOB | KEYED | {"custom_id": "c-$(run.date)"}
STEPS = [
    {"name": "a", "job": NODE_JOB, "optional": True},
    {"name": "b", "job": LIFO, "depends_on": ["a"], "run_if": "RUN_IF_FINISHED", "for_each_json": "[1]", "parallelism": 2},
    {"name": "c", "signal": {"timeout_ms": 5}, "when": {"value_json": '"$(params.p)"', "in_json": ["1"]}},
    {"name": "d", "job": PLAIN, "when": {"value_json": '"$(params.p)"', "not_in_json": ["1"]}},
    {"name": "e", "template": {"name": "stored", "parameters_json": '{"p":1}'}, "for_each_json": "[1]", "max_failures": 0},
    {"name": "g", "job": PLAIN, "when": {"all": [{"value_json": "1", "greater_than_json": "0", "less_than_json": "2"}]}},
    {"name": "h", "job": PLAIN, "when": {"any": [{"value_json": "1", "in_json": ["1"]}, {"value_json": "2", "less_than_json": "3"}]}},
]  # fmt: skip
CLEAN_UP = {
    "finally_steps": [{"name": "f", "job": PLAIN}],
    "timeout_ms": 1_500,
    "finally_timeout_ms": 2_500,
}
PARAMETER = {
    "name": "p",
    "type": "PARAMETER_TYPE_INTEGER",
    "default_json": "1",
    "description": "d",
    "enum_json": ["1"],
}
CHILDREN = [
    {"job": NODE_JOB, "key": "a", "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"},
    {"job": LIFO, "key": "b"},
    {"job": PLAIN | {"group_id": "g", "order_key": 0}, "key": "c"},
]
TEMPLATES = [
    {"description": "d", "root": {"job": PLAIN, "children": CHILDREN}},
    {
        "update_policy": "UPDATE_POLICY_NEW_RUNS",
        "version": "1.2",
        "concurrency": {"limit": 2, "key": "$(params.p)", "name": "shared", "timeout_ms": 3_000},
        "parameters": [PARAMETER],
        "root": {
            "graph": {
                "steps": STEPS,
                "name": "g",
                "labels": {"l": "1"},
                "policy": POLICY,
                **CLEAN_UP,
            }
        },
    },
    {"root": {"graph": {"steps": STEPS[:1], "name": "g", "result_json": '["$(steps.a.result)"]'}}},
]
BOUNDS = {"start_at_ms": 1, "end_at_ms": 4_000_000_000_000, "limit": 3, "jitter_ms": 4}
CALENDAR = {
    "time_zone": "Asia/Tokyo",
    "extra_crons": ["0 18 L * *"],
    "every_weeks": 2,
    "exclude_dates": ["12-24", "2027-03-26", "2027-04-01/2027-04-05"],
    "business_day": -2,
}
SCHEDULERS = [
    {
        "schedule": {"cron": "0 2 * * *", "time_zone": "Europe/Berlin", **BOUNDS},
        "job": JOB,
        "concurrency_policy": "CONCURRENCY_POLICY_FORBID",
        "catch_up": "CATCH_UP_POLICY_ALL",
        "max_catch_up_runs": 5,
        "starting_deadline_ms": 6_000,
        "suspended": True,
        "overdue_after_ms": 7_000,
        "after": [{"scheduler": "import"}, {"scheduler": "sync", "latest_only": True}],
        "description": "d",
    },
    {"schedule": {"cron": "0 9 1 * *", **CALENDAR, **BOUNDS}, "job": LIFO},
    {"schedule": {"every_ms": 60_000, "offset_ms": 1_000}, "job": LIFO, "latest_waits": True},
    {"schedule": {"cron": "@manual"}, "flow": {"template": "stored", "parameters_json": '{"p":1}'}},
    {
        "schedule": {"cron": "@manual"},
        "flow": {"template": "stored", "history": {"completed": 1, "failed": 2}},
    },
]
CONFIG = {
    "max_active": 1,
    "rate_limit": {"max": 2, "window_ms": 3, "strict": True},
    "group_concurrency": 4,
    "group_rate_limit": {"max": 5, "window_ms": 6},
    "on_group_failure": "GROUP_FAILURE_POLICY_HALT",
    "ordering_delay_ms": 7,
    "defaults": POLICY,
    "max_completed": 8,
    "max_failed": 9,
    "max_jobs": 10,
    "paused": True,
    "dead_letter_queue": "dead",
    "dead_letter_job": "report",
    "dead_letter_expired": True,
}
DEFINITIONS = {
    "flow template": [
        json_format.ParseDict({"name": "x", **fields}, FlowTemplate()) for fields in TEMPLATES
    ],
    "schedule": [
        json_format.ParseDict({"name": "x", "spec": spec}, Scheduler()) for spec in SCHEDULERS
    ],
    "queue": [json_format.ParseDict({"queue": "x", "config": CONFIG}, Queue())],
}
NEVER_STORED = {
    "JobSpec.deduplication",
    "JobSpec.history",
    "JobSpec.run_at_ms",
    "JobSpec.expires_at_ms",
}
NEVER_STORED |= {
    "JobSpec.call_digest",
    "JobSpec.match_key_only",
    "FlowNode.call_digest",
    "Graph.match_key_only",
}
EXEMPT = {
    "flow template": NEVER_STORED
    | {"Graph.idempotency_key", "Graph.idempotency_mode", "FlowNode.template"}
    | {
        f"FlowTemplate.{name}"
        for name in ("owner", "content_hash", "warnings", "runs", "last_run", "node_count")
    }
    | {"FlowTemplate.created_at_ms", "FlowTemplate.updated_at_ms"},
    "schedule": NEVER_STORED
    | {f"JobSpec.{name}" for name in (*KEYED, "custom_id", "order_key")}
    | {"Schedule.first_week_at_ms"},
    "queue": {"JobPolicy.ignore_handler_limits"},
}
"""The fields that the broker sets itself, or that have no meaning in each kind of definition."""


def short_name(field):
    return field.full_name.removeprefix("anvilmq.v1.")


def is_nested(field):
    return field.message_type is not None and not field.message_type.GetOptions().map_entry


def declared(descriptor, exempt, names):
    for field in descriptor.fields:
        if short_name(field) not in exempt | names:
            names.add(short_name(field))
            if is_nested(field):
                declared(field.message_type, exempt, names)
    return names


def values(message, path=""):
    """Yield the name, path and value of each field that is set."""
    for field, value in message.ListFields():
        if not is_nested(field):
            yield short_name(field), f"{path}.{field.name}", str(value)
            continue
        yield short_name(field), f"{path}.{field.name}", ""
        for index, part in enumerate([value] if hasattr(value, "ListFields") else value):
            yield from values(part, f"{path}.{field.name}[{index}]")


@pytest.mark.parametrize(
    ("kind", "root"),
    [("flow template", FlowTemplate), ("schedule", SchedulerSpec), ("queue", QueueConfig)],
)
def test_examples_set_every_field_of_the_descriptor(kind, root):
    used = {name for definition in DEFINITIONS[kind] for name, _, _ in values(definition)}
    assert declared(root.DESCRIPTOR, EXEMPT[kind], set()) - used == set()


@pytest.mark.parametrize(
    ("kind", "index"),
    [(kind, index) for kind, all_ in DEFINITIONS.items() for index in range(len(all_))],
)
def test_definition_comes_back_whole_and_is_unchanged_when_applied(shell, broker, kind, index):
    broker.call(
        "UpsertFlowTemplate",
        template={"name": "stored", "parameters": [PARAMETER], "root": {"job": PLAIN}},
    )
    definition = DEFINITIONS[kind][index]
    created = shell.run(f"{kind} apply -", stdin=json.dumps(json_format.MessageToDict(definition)))
    assert created.code == 0, created.err
    output = shell.run(f"{kind} get x -o yaml").out
    returned = json_format.ParseDict(yaml.safe_load(output), type(definition)())
    assert set(values(definition)) - set(values(returned)) == set()
    assert "unchanged" in shell.run(f"{kind} apply -", stdin=output).lines[1]
