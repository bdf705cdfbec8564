"""Status messages name the fields of the manifest, not those of the gRPC API."""

import re

import pytest

from tests.unit.operator_.builders import make_run, make_template
from tests.unit.operator_.harness import make_scheduler

BAD_NODE = {
    "name": "only",
    "job": {"queue": "mail", "name": "send", "data": {"to": "$(params.missing)"}},
}


@pytest.mark.parametrize(
    ("kind", "manifest", "expected"),
    [
        ("JobScheduler", make_scheduler(schedule="H * * * *"), "use spec.jitterSeconds"),
        ("JobScheduler", make_scheduler(schedule="0 0 0 1 1 * 2030"), "set spec.endTime"),
        (
            "JobScheduler",
            make_scheduler(startTime="2031-01-01T00:00:00Z", endTime="2030-01-01T00:00:00Z"),
            "spec.endTime: must not be earlier than spec.startTime",
        ),
        ("FlowTemplate", make_template("other", nodes=[BAD_NODE]), "spec.nodes[0].job.data"),
        ("FlowRun", make_run(params={"n": "three"}), "spec.params"),
        ("FlowRun", make_run(params={"part_count": 3}), "part_count"),
    ],
)
async def test_rejection_uses_the_manifests_field_names(ready, kind, manifest, expected):
    await ready.apply("FlowTemplate", make_template())
    await ready.apply(kind, manifest)
    message = ready.status(kind, manifest["metadata"]["name"])["conditions"][0]["message"]
    assert expected in message
    assert not re.search(r"_ms|_json|template\.root", message)
