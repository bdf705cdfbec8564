"""Writes the queue settings and the failed jobs that are in the recorded data since schema 49."""

from tests.compatibility.broker import HOUR_MS, encode, lease

WEEK_MS = 7 * 24 * HOUR_MS
CONFIGS = {
    "time-only": {"defaults": {"retain_completed_ms": WEEK_MS}},
    "time-and-count": {"defaults": {"retain_completed_ms": WEEK_MS}, "max_completed": 10_000},
    "count-only": {"max_completed": 10_000},
    "forever": {"defaults": {"retain_completed_ms": -1}},
    "failure-time": {"defaults": {"retain_failed_ms": WEEK_MS}},
}
OWNER = {"kind": "Queue", "namespace": "shop", "name": "released", "uid": "first", "generation": 1}


def write(client):
    for queue, config in CONFIGS.items():
        client.call("Queue/ApplyQueue", queue=queue, config=config)
        client.call("Job/AddJob", job={"queue": queue, "name": "finished"})
        client.settle(client.claim(queue)[0])
    _write_failure(client, "failures", "default-time")
    _write_failure(client, "failures", "own-time", policy={"retain_failed_ms": WEEK_MS})
    _write_failure(client, "failure-time", "queue-time")
    _write_obliterated_queue(client)
    _write_released_queue(client)


def _write_failure(client, queue, name, **options):
    """Create a failed job that has a custom ID, a log line and a saved step."""
    job = {"queue": queue, "name": name, "custom_id": name, "data": encode(name), **options}
    client.call("Job/AddJob", job=job)
    [delivery] = client.claim(queue)
    client.call("Worker/AppendJobLogs", **lease(delivery), lines=[{"line": "charged"}])
    step = lease(delivery) | {"name": "charge", "value": encode("receipt")}
    assert client.call("Worker/SaveSteps", steps=[step])["errors"] == []
    client.settle(delivery, "FAIL", error={"message": "no courier"}, non_retryable=True)


def _write_obliterated_queue(client):
    client.call("Queue/ApplyQueue", queue="obliterated", config={"max_active": 1})
    client.call("Job/AddJob", job={"queue": "obliterated", "name": "removed", "custom_id": "c1"})
    assert not client.call("Queue/ObliterateQueue", queue="obliterated", confirm="obliterated")[
        "more"
    ]


def _write_released_queue(client):
    """Create a queue that keeps the settings of its deleted resource."""
    client.call("Queue/ApplyQueue", queue="released", config={"max_active": 1}, owner=OWNER)
    definition = {"type": "DEFINITION_TYPE_QUEUE", "name": "released", "owner": OWNER}
    assert client.call("System/ReleaseDefinition", **definition)["released"]
