"""A Broker with replicas on PostgreSQL."""

import json

from anvilmq_operator.render import names as n

POSTGRES = {"secretRef": {"name": "anvilmq-postgres-app"}}
STORAGE = {"postgres": POSTGRES}


def exited(code, reason, container="broker"):
    """Return the status of a pod whose container has exited."""
    terminated = {"exitCode": code, "message": json.dumps({"reason": reason, "message": "details"})}
    return {
        "phase": "Running",
        "containerStatuses": [{"name": container, "state": {"terminated": terminated}}],
    }


def add_pod(harness, name, status, revision="1"):
    labels = {**n.LABELS, "pod-template-hash": revision}
    metadata = {
        "name": name,
        "labels": labels,
        "creationTimestamp": f"2027-01-15T07:00:0{revision}Z",
    }
    return harness.api.put("Pod", {"metadata": metadata, "status": status})


def roll_out(harness, name="anvilmq", **status):
    """Update a Deployment's status as its controller would."""
    live = harness.api.get("Deployment", name)
    counts = dict.fromkeys(
        ("replicas", "updatedReplicas", "readyReplicas"), live["spec"]["replicas"]
    )
    live["status"] = {"observedGeneration": live["metadata"]["generation"], **counts, **status}


def template(harness, name="anvilmq"):
    return harness.api.get("Deployment", name)["spec"]["template"]


def environment(harness, name="anvilmq"):
    return {
        item["name"]: item.get("value")
        for item in template(harness, name)["spec"]["containers"][0]["env"]
    }
