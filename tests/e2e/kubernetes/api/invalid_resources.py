"""Resources that the API server must reject, each with a part of its message."""

from tests.e2e.kubernetes.api.valid_resources import (
    CLAIM,
    FLOW,
    LONGEST_NAME,
    RESTORE,
    ROOT,
    S3,
    STEP,
    graph,
    postgres,
)
from tests.e2e.kubernetes.resources import (
    JOB,
    broker,
    job,
    queue,
    resource,
    run,
    scheduler,
    template,
)
from tools.cluster.kubectl import Object

POD = {"spec": {"containers": [{"name": "main", "image": "shop:1"}]}}


def with_metadata(**fields: object) -> Object:
    return scheduler() | {"metadata": {"name": "example", **fields}}


def pool(name: str = "example", **spec: object) -> Object:
    """Return a WorkerPool. Fields set to None are omitted."""
    spec = {"image": "shop:1", "app": "shop:app", "queues": ["mail"], **spec}
    return resource(
        "WorkerPool", name, {key: value for key, value in spec.items() if value is not None}
    )


INVALID: dict[str, tuple[Object, str]] = {
    "a Broker not named default": (broker("main"), "set metadata.name to default"),
    "backups with two locations": (
        broker(backup=CLAIM | {"s3": S3}),
        "exactly one of s3 and claimName",
    ),
    "an unrelated Secret as the S3 CA": (
        broker(backup={"s3": S3 | {"caSecretRef": {"name": "tls"}}}),
        "caSecretRef",
    ),
    "an empty source": (
        broker(backup=RESTORE | {"s3": S3, "restoreSource": {}}),
        "exactly one of url and claimName",
    ),
    "an S3 source without s3": (
        broker(backup=RESTORE | CLAIM | {"restoreSource": S3}),
        "set s3 too",
    ),
    "the backup claim as the source": (
        broker(backup=RESTORE | CLAIM | {"restoreSource": CLAIM}),
        "own backup location",
    ),
    "backups on an unrelated claim": (
        broker(backup={"claimName": "orders"}),
        "spec.backup.claimName",
    ),
    "a size without unit": (broker(storage={"size": "10"}), "spec.storage.size"),
    "a size with a fraction": (broker(storage={"size": "1.5Gi"}), "spec.storage.size"),
    "another access mode": (broker(storage={"accessMode": "ReadWriteMany"}), "ReadWriteOncePod"),
    "a variable reserved for the operator": (
        broker(env=[{"name": "ANVILMQ_DATA_DIR", "value": "/x"}]),
        "spec.env",
    ),
    "a variable without the ANVILMQ prefix": (
        broker(env=[{"name": "PATH", "value": "/x"}]),
        "spec.env[0].name",
    ),
    "a grace period below 30 s": (
        broker(podTemplate={"terminationGracePeriodSeconds": 29}),
        "greater than or equal to 30",
    ),
    "an unknown field": (broker(replica=2), 'unknown field "spec.replica"'),
    "replicas on a volume": (broker(replicas=2), "use storage.postgres"),
    "replicas after migrating back": (
        broker(replicas=2, storage=postgres(migrateToVolume=True)),
        "set replicas to 1",
    ),
    "an unrelated Secret": (
        broker(storage=postgres(secretRef={"name": "orders"})),
        "^anvilmq-postgres",
    ),
    "a reserved schema": (broker(storage=postgres(schema="pg_jobs")), "choose another name"),
    "a URL in env": (broker(env=[{"name": "ANVILMQ_POSTGRES_URL", "value": "x"}]), "spec.env"),
    "both migrations": (
        broker(storage=postgres(migrateFromVolume=True, migrateToVolume=True)),
        "set only one",
    ),
    "backups of PostgreSQL": (
        broker(storage=postgres(), backup={"claimName": "anvilmq-backups"}),
        "own backups",
    ),
    "a restart grace period on PostgreSQL": (
        broker(storage=postgres(), restartGraceSeconds=60),
        "only to a volume",
    ),
    "a restart grace period of two hours": (
        broker(restartGraceSeconds=7_200),
        "less than or equal to 3600",
    ),
    "a dashboard without tokens": (
        broker(auth={"mode": "None"}, dashboard={"enabled": True}),
        "set allowAnonymous",
    ),
    "a host name as a trusted proxy": (
        broker(dashboard={"trustedProxies": ["proxy"]}),
        "trustedProxies[0]",
    ),
    "a token header without a proxy": (
        broker(dashboard={"tokenHeader": "X-Token"}),
        "requires trustedProxies",
    ),
    "a URL as a dashboard host": (
        broker(dashboard={"allowedHosts": ["https://example.com"]}),
        "allowedHosts[0]",
    ),
    "a disruption budget": (
        broker(podDisruptionBudget={"enabled": True}),
        'unknown field "spec.podDisruptionBudget"',
    ),
    "neither schedule nor interval": (scheduler(schedule=None), "either schedule or everySeconds"),
    "both schedule and interval": (scheduler(everySeconds=60), "either schedule or everySeconds"),
    "neither job nor flow": (scheduler(jobTemplate=None), "either jobTemplate or flow"),
    "a pod and a queue": (job(pod={"spec": {}}), "exactly one of pod, http, and queue with name"),
    "a queue without a name": (
        scheduler(jobTemplate={"queue": "q"}),
        "exactly one of pod, http, and queue with name",
    ),
    "a pod's option without a pod": (job(maxDisruptions=1), "need a pod"),
    "history without a pod": (scheduler(history={}), "history needs a jobTemplate with a pod"),
    "a retained pod": (
        scheduler(jobTemplate={"pod": POD}, deletionPolicy="Retain"),
        "cannot be Retain",
    ),
    "both job and flow": (scheduler(flow=FLOW), "either jobTemplate or flow"),
    "one and several expressions": (scheduler(schedules=["@daily"]), "schedule or schedules"),
    "a zone in one of several expressions": (
        scheduler(schedule=None, schedules=["@daily", "TZ=UTC 0 9 * * *"]),
        "belongs in timeZone",
    ),
    "holidays in an interval": (
        scheduler(schedule=None, everySeconds=60, excludeDates=["12-24"]),
        "replace everySeconds with schedule",
    ),
    "weeks without a start": (scheduler(everyWeeks=2), "set startTime to the first run"),
    "an ambiguous date": (scheduler(excludeDates=["03/04/2027"]), "must be YYYY-MM-DD"),
    "business day 0": (scheduler(businessDay=0), "use 1 for the next business day"),
    "an offset alone": (scheduler(offsetSeconds=1), "offsetSeconds requires everySeconds"),
    "an offset equal to the interval": (
        scheduler(schedule=None, everySeconds=60, offsetSeconds=60),
        "less than it",
    ),
    "an interval in a zone": (
        scheduler(schedule=None, everySeconds=60, timeZone="Asia/Tokyo"),
        "leave timeZone out",
    ),
    "an interval of 0": (scheduler(schedule=None, everySeconds=0), "spec.everySeconds"),
    "a zone in the schedule": (
        scheduler(schedule="TZ=Asia/Tokyo 0 2 * * *"),
        "belongs in timeZone",
    ),
    "the zone Local": (scheduler(timeZone="Local"), "name one, such as Europe/Berlin"),
    "an unknown zone": (scheduler(timeZone="Europe/Berlim"), "spec.timeZone"),
    "start after end": (
        scheduler(startTime="2030-01-02T00:00:00Z", endTime="2030-01-01T00:00:00Z"),
        "before endTime",
    ),
    "start at 1970": (scheduler(startTime="1970-01-01T00:00:00Z"), "after 1970"),
    "end before 1970": (scheduler(endTime="1969-12-31T00:00:00Z"), "after 1970"),
    "a JobScheduler name of 64 characters": (
        scheduler(LONGEST_NAME + "n"),
        "shorten metadata.name",
    ),
    "both data and dataJSON": (job(data={}, dataJSON="{}"), "leave one out"),
    "data that is a list": (job(data=[1]), "spec.jobTemplate.data"),
    "a limit of 0": (scheduler(limit=0), "spec.limit"),
    "jitter above an hour": (scheduler(jitterSeconds=3601), "spec.jitterSeconds"),
    "a policy in lower case": (scheduler(concurrencyPolicy="forbid"), '"Forbid"'),
    "a priority too high": (job(priority=2097152), "spec.jobTemplate.priority"),
    "no attempts": (job(maxAttempts=0), "spec.jobTemplate.maxAttempts"),
    "a queue that starts with a dot": (job(queue=".x"), "spec.jobTemplate.queue"),
    "steps and nodes": (graph(STEP, nodes=[STEP]), "exactly one of nodes and steps"),
    "neither steps nor nodes": (
        resource("FlowTemplate", "example", {}),
        "exactly one of nodes and steps",
    ),
    "a step with a job and a signal": (
        graph({**STEP, "signal": {}}),
        "exactly one of job, template and signal",
    ),
    "a clean-up step without a job": (
        graph(STEP, **{"finally": [{"name": "b"}]}),
        "spec.finally[0]",
    ),
    "a tree with a deadline": (template(ROOT, timeoutSeconds=1), "apply only to a graph"),
    "a condition without a value": (
        graph({**STEP, "when": {"in": [1]}}),
        "exactly one of value, all and any",
    ),
    "only signal steps": (graph({"name": "a", "signal": {}}), "at least one step with a job"),
    "a dot in a step's name": (graph({**STEP, "name": "a.b"}), "spec.steps[0].name"),
    "two roots": (template(ROOT, {"name": "b"}), "exactly one node has no parent"),
    "no root": (template({"name": "a", "parent": "a"}), "exactly one node has no parent"),
    "onFailure at the root": (
        template({"name": "root", "onFailure": "Ignore"}),
        "the root has none",
    ),
    "a child before its parent": (
        template(ROOT, {"name": "a", "parent": "b"}, {"name": "b", "parent": "root"}),
        "a parent must be listed before its children",
    ),
    "an unknown parent": (
        template(ROOT, {"name": "a", "parent": "x"}),
        "correct the name in parent",
    ),
    "duplicate node names": (template(ROOT, {"name": "root", "parent": "root"}), "Duplicate value"),
    "no nodes": (template(), "spec.nodes"),
    "129 nodes": (
        template(ROOT, *({"name": f"n{n}", "parent": "root"} for n in range(128))),
        "spec.nodes",
    ),
    "a node with both data and dataJSON": (
        template({"name": "root", "job": {"queue": "q", "name": "n", "data": {}, "dataJSON": "1"}}),
        "leave one out",
    ),
    "a parameter with a dash": (template(ROOT, params=[{"name": "a-b"}]), "spec.params[0].name"),
    "a FlowTemplate name of 64 characters": (
        template(ROOT, name=LONGEST_NAME + "n"),
        "shorten metadata.name",
    ),
    "a run without a template name": (run(templateRef={}), "spec.templateRef.name"),
    "a version without pinned runs": (
        graph(STEP, version="1", updatePolicy="AllRuns"),
        "a version needs updatePolicy NewRuns",
    ),
    "a version's timeout without a version": (
        run(versionTimeoutSeconds=5),
        "set templateRef.version too",
    ),
    "33 parameters": (run(params={f"p{n}": n for n in range(33)}), "spec.params"),
    "an offset of 0 without an interval": (
        scheduler(offsetSeconds=0),
        "offsetSeconds requires everySeconds",
    ),
    "start at the end": (
        scheduler(startTime="2030-01-01T00:00:00Z", endTime="2030-01-01T00:00:00Z"),
        "before endTime",
    ),
    "a name in upper case": (scheduler("nightly_Report"), "metadata.name"),
    "a step's deadline without a pod": (
        graph({"name": "a", "job": JOB | {"activeDeadlineSeconds": 5}}),
        "need a pod",
    ),
    "a result's source without a pod": (job(resultFrom="LastLine"), "resultFrom needs a pod"),
    "a private workspace without a size": (graph(STEP, workspace={"private": True}), "set size"),
    "the latest waiting run of a flow": (
        scheduler(jobTemplate=None, flow=FLOW, waitingRuns="Latest"),
        "waitingRuns",
    ),
    "a numeric annotation": (
        with_metadata(annotations={"argocd.argoproj.io/sync-wave": 1}),
        "annotations",
    ),
    "a numeric label": (with_metadata(labels={"version": 1}), "labels"),
    "a label with a space": (with_metadata(labels={"team": "data science"}), "metadata.labels"),
    "a misspelled field of metadata": (with_metadata(lables={}), "metadata.lables"),
    "a Queue name of 64 characters": (queue(LONGEST_NAME + "n"), "shorten metadata.name"),
    "a group's rate limit without a window": (
        queue(groups={"rateLimit": {"max": 1}}),
        "exactly one of windowSeconds and windowMilliseconds",
    ),
    "a pool with a dot": (pool("a.b"), "no dots"),
    "a pool without an image": (pool(image=None), "set image"),
    "a pool with an app and a command": (
        pool(command=["true"]),
        "exactly one of app, command and handlers",
    ),
    "a pool whose minimum exceeds its maximum": (
        pool(replicas={"min": 3, "max": 2}),
        "min is greater than max",
    ),
}
