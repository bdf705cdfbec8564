"""Resources that the API server must accept."""

from tests.e2e.kubernetes.resources import (
    broker,
    job,
    queue,
    resource,
    run,
    scheduler,
    template,
)
from tools.cluster.kubectl import Object

ROOT = {"name": "root"}
STEP = {"name": "a", "job": {"queue": "q", "name": "n"}}


def graph(*steps, **spec):
    return resource("FlowTemplate", "example", {"steps": list(steps), **spec})


FLOW = {"templateRef": {"name": "example"}}
S3, CLAIM, RESTORE = (
    {"url": "s3://b/shop"},
    {"claimName": "anvilmq-backups"},
    {"restoreFrom": "latest"},
)
LONGEST_NAME = "n" * 63


def postgres(**fields: object) -> Object:
    return {"postgres": {"secretRef": {"name": "anvilmq-postgres-app"}, **fields}}


VALID: dict[str, Object] = {
    "an empty Broker": broker(),
    "a Broker's size": broker(storage={"size": "10Gi"}),
    "a Broker's setting": broker(env=[{"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"}]),
    "a restore from another prefix": broker(
        backup=RESTORE | {"s3": S3, "restoreSource": {"url": "s3://b/old"}}
    ),
    "a restore with a hold": broker(backup=RESTORE | {"s3": S3, "restoreHold": True}),
    "a private CA for S3": broker(
        backup={"s3": S3 | {"caSecretRef": {"name": "anvilmq-backup-ca"}}}
    ),
    "backups to S3": broker(
        backup={"s3": {"url": "s3://backups/shop"}, "schedule": "0 3 * * MON-FRI"}
    ),
    "a grace period of 30 s": broker(podTemplate={"terminationGracePeriodSeconds": 30}),
    "replicas on PostgreSQL": broker(replicas=3, storage=postgres(schema="shop")),
    "an anonymous dashboard": broker(
        auth={"mode": "None"}, dashboard={"enabled": True, "allowAnonymous": True}
    ),
    "a wildcard dashboard host": broker(dashboard={"allowedHosts": ["*.example.com"]}),
    "an empty Queue": queue(),
    "a queue name that Kubernetes does not allow": queue(queueName="Mail_EU:1"),
    "a group's window in seconds": queue(groups={"rateLimit": {"max": 5, "windowSeconds": 3}}),
    "a group's window in milliseconds": queue(
        groups={"rateLimit": {"max": 1, "windowMilliseconds": 600}}
    ),
    "five fields": scheduler(),
    "six fields": scheduler(schedule="*/10 * * * * *"),
    "a calendar": scheduler(
        schedule=None,
        schedules=["0 9 1 * *", "@weekly"],
        everyWeeks=2,
        startTime="2040-01-06T09:00:00Z",
        excludeDates=["12-24", "2040-03-26", "2040-03-27T00:00:00Z", "2040-04-01/2040-04-05"],
        businessDay=-23,
    ),
    "a cron macro": scheduler(schedule="@daily"),
    "a zone": scheduler(timeZone="Europe/Berlin"),
    "a zone of three parts": scheduler(timeZone="America/Argentina/Buenos_Aires"),
    "an interval": scheduler(schedule=None, everySeconds=60),
    "an offset below the interval": scheduler(schedule=None, everySeconds=60, offsetSeconds=59),
    "start before end": scheduler(startTime="2030-01-01T00:00:00Z", endTime="2030-01-02T00:00:00Z"),
    "an instant after 1970": scheduler(startTime="1970-01-01T00:00:01Z"),
    "a flow": scheduler(jobTemplate=None, flow=FLOW),
    "a flow's parameters": scheduler(
        jobTemplate=None, flow={**FLOW, "params": {"day": "$(run.date)", "n": None}}
    ),
    "a name of 63 characters": scheduler(LONGEST_NAME),
    "data": job(data={"a": [1, None]}),
    "a worker's job with a time to live": job(ttlSecondsAfterFinished=60),
    "dataJSON": job(dataJSON="[1]"),
    "the maximum jitter": scheduler(jitterSeconds=3600),
    "no jitter": scheduler(jitterSeconds=0),
    "the minimum limit": scheduler(limit=1),
    "the highest priority": job(priority=2097151),
    "a backoff": job(backoff={"type": "Fixed", "delaySeconds": 0, "jitterPercent": 100}),
    "one node": template(ROOT),
    "a child after its parent": template(
        ROOT, {"name": "a", "parent": "root", "onFailure": "FailParent"}
    ),
    "256 steps": graph(*({**STEP, "name": f"s{n}"} for n in range(256))),
    "a loop over a reference": graph(STEP, {**STEP, "name": "b", "forEach": "$(steps.a.result)"}),
    "a condition": graph(
        STEP, {"name": "b", "signal": {}, "when": {"value": "$(steps.a.result)", "in": [1, None]}}
    ),
    "bounds, defaults and a result": graph(
        {
            **STEP,
            "when": {
                "all": [{"value": "$(params.n)", "greaterThan": 0.5, "lessThan": "$(params.m)"}]
            },
        },
        podDefaults={"spec": {"containers": [{"name": "main"}]}},
        result=["$(steps.a.result)"],
    ),
    "a flow's history": scheduler(jobTemplate=None, flow=FLOW, history={"completed": 4}),
    "clean-up after a loop over a template": graph(
        {
            "name": "b",
            "forEach": [1],
            "maxFailures": 0,
            "template": {"name": "t", "params": {"n": "$(item)"}},
        },
        **{"finally": [STEP], "timeoutSeconds": 1, "finallyTimeoutSeconds": 1},
    ),
    "128 nodes": template(ROOT, *({"name": f"n{n}", "parent": "root"} for n in range(127))),
    "a parameter's null default": template(
        ROOT, params=[{"name": "p", "type": "Object", "default": None}]
    ),
    "a run": run(params={"a": 1, "b": None, "c": {"d": []}}),
}
