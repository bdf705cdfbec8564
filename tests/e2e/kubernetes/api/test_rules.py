"""Each rule of the kinds' schemas in both directions: a row that is taken, and one that is refused with the remedy."""

from __future__ import annotations

import json

import pytest

from tests.e2e.kubernetes.api.samples import broker, job, run, scheduler, template
from tests.e2e.kubernetes.kubectl import Kubectl, Object

pytestmark = pytest.mark.rung("L2")

ROOT = {"name": "root"}
FLOW = {"templateRef": {"name": "it"}}
LONG = "n" * 63

TAKEN: dict[str, Object] = {
    "an empty Broker": broker(),
    "a Broker's size": broker(storage={"size": "10Gi"}),
    "a Broker's setting": broker(env=[{"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"}]),
    "a grace of 30 s": broker(podTemplate={"terminationGracePeriodSeconds": 30}),
    "five fields": scheduler(),
    "six fields": scheduler(schedule="*/10 * * * * *"),
    "a nickname": scheduler(schedule="@daily"),
    "a zone": scheduler(timeZone="Europe/Berlin"),
    "a zone of three parts": scheduler(timeZone="America/Argentina/Buenos_Aires"),
    "an interval": scheduler(schedule=None, everySeconds=60),
    "an offset below the interval": scheduler(schedule=None, everySeconds=60, offsetSeconds=59),
    "start before end": scheduler(startTime="2030-01-01T00:00:00Z", endTime="2030-01-02T00:00:00Z"),
    "an instant after 1970": scheduler(startTime="1970-01-01T00:00:01Z"),
    "a flow": scheduler(jobTemplate=None, flow=FLOW),
    "a flow's parameters": scheduler(jobTemplate=None, flow={**FLOW, "params": {"day": "$(run.date)", "n": None}}),
    "a name of 63": scheduler(LONG),
    "data": job(data={"a": [1, None]}),
    "dataJSON": job(dataJSON="[1]"),
    "jitter at both ends": scheduler(jitterSeconds=3600),
    "no jitter": scheduler(jitterSeconds=0),
    "the least limit": scheduler(limit=1),
    "the highest priority": job(priority=2097151),
    "a backoff": job(backoff={"type": "Fixed", "delaySeconds": 0, "jitterPercent": 100}),
    "one node": template(ROOT),
    "a child after its parent": template(ROOT, {"name": "a", "parent": "root", "onFailure": "FailParent"}),
    "128 nodes": template(ROOT, *({"name": f"n{n}", "parent": "root"} for n in range(127))),
    "a parameter's null default": template(ROOT, params=[{"name": "p", "type": "Object", "default": None}]),
    "a run": run(params={"a": 1, "b": None, "c": {"d": []}}),
}

REFUSED: dict[str, tuple[Object, str]] = {
    "a Broker by another name": (broker("main"), "set metadata.name to default"),
    "a size without unit": (broker(storage={"size": "10"}), "spec.storage.size"),
    "a size with a fraction": (broker(storage={"size": "1.5Gi"}), "spec.storage.size"),
    "another access mode": (broker(storage={"accessMode": "ReadWriteMany"}), "ReadWriteOncePod"),
    "a setting that is the operator's": (broker(env=[{"name": "ANVILMQ_DATA_DIR", "value": "/x"}]), "spec.env"),
    "a setting that is no setting": (broker(env=[{"name": "PATH", "value": "/x"}]), "spec.env[0].name"),
    "a grace below 30 s": (broker(podTemplate={"terminationGracePeriodSeconds": 29}), "greater than or equal to 30"),
    "an unknown field": (broker(replicas=2), 'unknown field "spec.replicas"'),
    "a disruption budget": (broker(podDisruptionBudget={"enabled": True}), 'unknown field "spec.podDisruptionBudget"'),
    "neither schedule nor interval": (scheduler(schedule=None), "either schedule or everySeconds"),
    "both schedule and interval": (scheduler(everySeconds=60), "either schedule or everySeconds"),
    "neither job nor flow": (scheduler(jobTemplate=None), "either jobTemplate or flow"),
    "both job and flow": (scheduler(flow=FLOW), "either jobTemplate or flow"),
    "an offset alone": (scheduler(offsetSeconds=1), "offsetSeconds requires everySeconds"),
    "an offset as long": (scheduler(schedule=None, everySeconds=60, offsetSeconds=60), "less than it"),
    "an interval in a zone": (scheduler(schedule=None, everySeconds=60, timeZone="Asia/Tokyo"), "leave timeZone out"),
    "an interval of 0": (scheduler(schedule=None, everySeconds=0), "spec.everySeconds"),
    "a zone in the schedule": (scheduler(schedule="TZ=Asia/Tokyo 0 2 * * *"), "belongs in timeZone"),
    "the zone Local": (scheduler(timeZone="Local"), "name one, such as Europe/Berlin"),
    "an unknown zone": (scheduler(timeZone="Europe/Berlim"), "spec.timeZone"),
    "start after end": (scheduler(startTime="2030-01-02T00:00:00Z", endTime="2030-01-01T00:00:00Z"), "before endTime"),
    "start at 1970": (scheduler(startTime="1970-01-01T00:00:00Z"), "after 1970"),
    "end before 1970": (scheduler(endTime="1969-12-31T00:00:00Z"), "after 1970"),
    "a JobScheduler's name of 64": (scheduler(LONG + "n"), "shorten metadata.name"),
    "data twice": (job(data={}, dataJSON="{}"), "leave one out"),
    "data that is a list": (job(data=[1]), "spec.jobTemplate.data"),
    "a limit of 0": (scheduler(limit=0), "spec.limit"),
    "jitter above an hour": (scheduler(jitterSeconds=3601), "spec.jitterSeconds"),
    "a policy in lower case": (scheduler(concurrencyPolicy="forbid"), '"Forbid"'),
    "a priority too high": (job(priority=2097152), "spec.jobTemplate.priority"),
    "no attempts": (job(maxAttempts=0), "spec.jobTemplate.maxAttempts"),
    "a queue that starts with a dot": (job(queue=".x"), "spec.jobTemplate.queue"),
    "two roots": (template(ROOT, {"name": "b"}), "exactly one node has no parent"),
    "no root": (template({"name": "a", "parent": "a"}), "exactly one node has no parent"),
    "onFailure at the root": (template({"name": "root", "onFailure": "Ignore"}), "the root has none"),
    "a child before its parent": (
        template(ROOT, {"name": "a", "parent": "b"}, {"name": "b", "parent": "root"}),
        "a parent must be listed before its children",
    ),
    "a parent that is not there": (template(ROOT, {"name": "a", "parent": "x"}), "correct the name in parent"),
    "two nodes of one name": (template(ROOT, {"name": "root", "parent": "root"}), "Duplicate value"),
    "no nodes": (template(), "spec.nodes"),
    "129 nodes": (template(ROOT, *({"name": f"n{n}", "parent": "root"} for n in range(128))), "spec.nodes"),
    "a node's data twice": (
        template({"name": "root", "job": {"queue": "q", "name": "n", "data": {}, "dataJSON": "1"}}),
        "leave one out",
    ),
    "a parameter with a dash": (template(ROOT, params=[{"name": "a-b"}]), "spec.params[0].name"),
    "a FlowTemplate's name of 64": (template(ROOT, name=LONG + "n"), "shorten metadata.name"),
    "a run of nothing": (run(templateRef={}), "spec.templateRef.name"),
    "33 parameters": (run(params={f"p{n}": n for n in range(33)}), "spec.params"),
}

CHANGES: dict[str, tuple[Object, Object, str]] = {
    "a volume grows": (broker(storage={"size": "1Gi"}), broker(storage={"size": "1100Mi"}), ""),
    "a volume shrinks": (broker(storage={"size": "1Gi"}), broker(storage={"size": "1000Mi"}), "cannot shrink"),
    "a class is changed": (
        broker(storage={"size": "1Gi", "storageClassName": "a"}),
        broker(storage={"size": "1Gi", "storageClassName": "b"}),
        "spec.storage",
    ),
    "an access mode is changed": (
        broker(storage={"size": "1Gi", "accessMode": "ReadWriteOnce"}),
        broker(storage={"size": "1Gi", "accessMode": "ReadWriteOncePod"}),
        "spec.storage",
    ),
    "a size is said later": (broker(), broker(storage={"size": "20Gi"}), ""),
    "a size is not said any more": (broker(storage={"size": "20Gi"}), broker(), ""),
    "a class is taken away": (
        broker(storage={"size": "1Gi", "storageClassName": "a"}),
        broker(storage={"size": "1Gi"}),
        "storageClassName cannot be changed",
    ),
    "storage is taken away, its class too": (
        broker(storage={"storageClassName": "a"}),
        broker(),
        "cannot be removed",
    ),
    "storage is taken away, its access mode too": (
        broker(storage={"accessMode": "ReadWriteOnce"}),
        broker(),
        "cannot be removed",
    ),
    "all of a Broker but storage is taken away": (
        broker(suspend=True, storage={"size": "1Gi"}),
        broker(storage={"size": "1Gi"}),
        "",
    ),
    "a schedule is changed": (scheduler(), scheduler(schedule="@hourly"), ""),
    "a run is applied again": (
        run(params={"a": None, "b": {"c": None}}),
        run(params={"a": None, "b": {"c": None}}),
        "",
    ),
    "a run's parameter is changed": (run(params={"a": 1}), run(params={"a": 2}), "create another one"),
    "a run's parameter is renamed": (run(params={"a": {"x": 1}}), run(params={"b": {"x": 1}}), "create another one"),
    "a key inside a run's parameter is renamed": (
        run(params={"a": {"x": 1}}),
        run(params={"a": {"y": 1}}),
        "create another one",
    ),
    "a run's template is changed": (run(), run(templateRef={"name": "other"}), "create another one"),
}


@pytest.mark.parametrize("case", TAKEN)
def test_what_the_rules_allow_is_taken(case: str, kinds: Kubectl) -> None:
    kinds("create", "--dry-run=server", "--validate=strict", "-f", "-", content=json.dumps(TAKEN[case]))


@pytest.mark.parametrize("case", REFUSED)
def test_what_the_rules_forbid_is_refused_with_the_field_or_the_remedy(case: str, kinds: Kubectl) -> None:
    faulty, said = REFUSED[case]
    done = kinds.run("create", "--dry-run=server", "--validate=strict", "-f", "-", content=json.dumps(faulty))
    assert done.code != 0, "taken"
    assert said in done.err


@pytest.mark.parametrize("case", CHANGES)
def test_a_change_is_taken_or_refused_with_the_remedy(case: str, kinds: Kubectl) -> None:
    before, after, said = CHANGES[case]
    kinds("apply", "--server-side", "--force-conflicts", "-f", "-", content=json.dumps(before))
    try:
        done = kinds.run("apply", "--server-side", "--dry-run=server", "-f", "-", content=json.dumps(after))
        assert (done.code != 0) == bool(said), done
        assert said in done.err
    finally:
        kinds("delete", before["kind"], before["metadata"]["name"])
