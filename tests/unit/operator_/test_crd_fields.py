"""Every field of a CRD is used. The typed specs ignore unknown fields, so nothing else notices."""

import ast
from functools import cache

import msgspec.inspect
import pytest
import yaml

from anvilmq_manifests import definitions, specs
from anvilmq_operator import model, pools
from tests.unit.repository import tree
from tests.unit.repository.tree import ROOT

TYPED_SPECS = {
    "brokers": model.BrokerSpec,
    "flowtemplates": specs.TemplateSpec,
    "jobschedulers": specs.SchedulerSpec,
    "queues": specs.QueueSpec,
    "workerpools": pools.PoolSpec,
}

JOB = {"queue": "reports", "name": "nightly"}
CRON = {"schedule": "0 2 * * *", "jobTemplate": JOB}
INTERVAL = {"everySeconds": 60, "jobTemplate": JOB}
FLOW = {"schedule": "0 2 * * *", "flow": {"templateRef": {"name": "billing"}}}
SCHEDULER_EDITS = {
    "schedule": (CRON, "0 3 * * *"),
    "schedules": ({"schedules": ["0 2 * * *"], "jobTemplate": JOB}, ["0 2 * * *", "0 3 * * *"]),
    "everyWeeks": (CRON | {"startTime": "2040-01-01T00:00:00Z"}, 2),
    "excludeDates": (CRON, ["12-24"]),
    "businessDay": (CRON, -1),
    "everySeconds": (INTERVAL, 120),
    "offsetSeconds": (INTERVAL, 5),
    "timeZone": (CRON, "Asia/Tokyo"),
    "startTime": (CRON, "2040-01-01T00:00:00Z"),
    "endTime": (CRON, "2040-01-01T00:00:00Z"),
    "limit": (CRON, 3),
    "jitterSeconds": (CRON, 30),
    "suspend": (CRON, True),
    "concurrencyPolicy": (CRON, "Forbid"),
    "startingDeadlineSeconds": (CRON, 60),
    "waitingRuns": (CRON, "Latest"),
    "overdueAfterSeconds": (CRON, 60),
    "after": (CRON, [{"scheduler": "import"}]),
    "history": (FLOW, {"completed": 1}),
    "catchUpPolicy": (CRON, "None"),
    "maxCatchUpRuns": (CRON | {"catchUpPolicy": "All"}, 7),
    "jobTemplate": (CRON, JOB | {"name": "other"}),
    "flow": (FLOW, {"templateRef": {"name": "other"}}),
}
"""For each field, a spec and a value that must change the scheduler which the broker gets."""


@cache
def spec_schema(plural):
    crd = yaml.load((ROOT / "crds" / f"{plural}.yaml").read_text(), yaml.CSafeLoader)
    return crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]


@cache
def names_in_use():
    """Return the attributes that the operator and the converter read, and their strings."""
    names = set()
    for directory in ("operator", "manifests/anvilmq_manifests", "pods/anvilmq_pods"):
        for path in tree.python_files(directory):
            for node in ast.walk(tree.parse(path)):
                if isinstance(node, ast.Attribute):
                    names.add(node.attr)
                elif isinstance(node, ast.Constant) and isinstance(node.value, str):
                    names.add(node.value)
    return names


def unused_fields(schema, declared, path):
    """Yield the paths in a schema that its type lacks, or that no code reads."""
    match declared:
        case msgspec.inspect.UnionType(types):
            for member in types:
                yield from unused_fields(schema, member, path)
        case msgspec.inspect.CollectionType(item_type=item):
            yield from unused_fields(schema.get("items", {}), item, f"{path}[]")
        case msgspec.inspect.StructType(fields=fields):
            by_name = {field.encode_name: field for field in fields}
            for name, nested in schema.get("properties", {}).items():
                field = by_name.get(name)
                if field is None or names_in_use().isdisjoint([field.name, name]):
                    yield f"{path}.{name}"
                else:
                    yield from unused_fields(nested, field.type, f"{path}.{name}")


def test_every_crd_is_checked():
    plurals = {path.stem for path in (ROOT / "crds").glob("*s.yaml")}
    assert plurals == {*TYPED_SPECS, "flowruns"}


@pytest.mark.parametrize("plural", TYPED_SPECS)
def test_every_field_is_parsed_and_read(plural):
    declared = msgspec.inspect.type_info(TYPED_SPECS[plural])
    assert list(unused_fields(spec_schema(plural), declared, "spec")) == []


def test_every_field_of_a_flowrun_is_read():
    assert spec_schema("flowruns")["properties"].keys() - names_in_use() == set()


def test_check_finds_a_nested_field_that_is_only_in_the_crd():
    schema = {"properties": {"steps": {"items": {"properties": {"name": {}, "colour": {}}}}}}
    declared = msgspec.inspect.type_info(specs.TemplateSpec)
    assert list(unused_fields(schema, declared, "spec")) == ["spec.steps[].colour"]


def test_every_field_of_a_scheduler_has_an_edit():
    # Only the operator acts on deletionPolicy.
    assert set(spec_schema("jobschedulers")["properties"]) == {*SCHEDULER_EDITS, "deletionPolicy"}


@pytest.mark.parametrize("field", SCHEDULER_EDITS)
def test_field_of_a_scheduler_reaches_the_broker(field):
    spec, value = SCHEDULER_EDITS[field]
    edited = definitions.scheduler("nightly", spec | {field: value})
    assert edited.spec != definitions.scheduler("nightly", spec).spec
