"""Manifests that together use every field that version 0.5.0 added."""

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.backups import LOCATION
from tests.e2e.kubernetes.resources import JOB, broker, run, scheduler
from tests.e2e.kubernetes.upgrades.manifests import pod, template
from tools.cluster import settings


def _refused_templates():
    """Yield one template for each field of a step, in `steps` and in `finally`."""
    comparisons = {"in": {"in": ["1"]}, "not-in": {"notIn": ["1"]}}
    bounds = {"greater": {"greaterThan": 0}, "less": {"lessThan": 2}}
    value = {"value": "$(steps.first.result)"}
    steps = {name: {"job": JOB, "when": value | bound} for name, bound in bounds.items()}
    steps |= {
        f"all-{name}": {"job": JOB, "when": {"all": [value | part]}}
        for name, part in (comparisons | bounds).items()
    }
    steps["result-from"] = {"job": {"pod": pod("echo 1"), "resultFrom": "LastLine"}}
    for name, step in steps.items():
        yield template(f"steps-{name}", _FIRST, {"name": "second", **step})
        yield template(f"finally-{name}", _FIRST, **{"finally": [{"name": "second", **step}]})


_FIRST = {"name": "first", "job": JOB}
_TRUE = {"name": "only", "job": {"pod": pod("true")}}
_PLAIN_FLOW = {"templateRef": {"name": "plain"}}

PLAIN = template("plain", _FIRST)
REFUSED = [
    *_refused_templates(),
    template("result", _FIRST, result={"first": "$(steps.first.result)"}),
    template("version", _TRUE, updatePolicy="NewRuns", version="2"),
    template(
        "concurrency",
        _FIRST,
        concurrency={"limit": 2, "key": "a", "name": "shared", "timeoutSeconds": 60},
    ),
    scheduler("history", jobTemplate=None, flow=_PLAIN_FLOW, history={"completed": 1}),
]
"""Definitions that need a newer broker."""
VERSIONED_RUN = run(
    "version", templateRef={"name": "version", "version": "2"}, versionTimeoutSeconds=3600
)
HOLDING_BROKER = broker(backup=LOCATION | {"restoreFrom": "latest", "restoreHold": True})

_WRITE = 'echo "$FILE" > "/files/$FILE"'
_READ = 'printf "%s " $(cat /files/*) "$DAY" "$COUNT" "$(cat /labels/team)" > /dev/termination-log'
_LABELS = {"items": [{"path": "team", "fieldRef": {"fieldPath": "metadata.labels['team']"}}]}
_SECURITY = {"securityContext": {"fsGroup": 65532}}
PIPELINE = [
    template(
        "write",
        {"name": "write", "job": {"pod": pod(_WRITE, FILE="$(params.file)")}},
        params=[{"name": "file"}],
        workspace={"mountPath": "/files"},
        podDefaults={"spec": _SECURITY},
    ),
    template(
        "pipeline",
        {
            "name": "count",
            "forEach": [2],
            "job": {"pod": pod('echo "$ITEM" > /dev/termination-log', ITEM="$(item)")},
        },
        {
            "name": "write",
            "forEach": ["a", "b"],
            "template": {"name": "write", "params": {"file": "$(item)"}},
        },
        {
            "name": "read",
            "dependsOn": ["write"],
            "job": {"pod": pod(_READ, COUNT="$(steps.count.result)")},
        },
        updatePolicy="NewRuns",
        params=[{"name": "day"}, {"name": "size"}],
        workspace={
            "size": "$(params.size)Mi",
            "storageClassName": settings.STORAGE_CLASS,
            "accessMode": "ReadWriteMany",
            "mountPath": "/files",
            "keepFailedSeconds": 60,
        },
        podDefaults={
            "metadata": {"labels": {"team": "sales"}},
            "spec": {
                **_SECURITY,
                "volumes": [{"name": "labels", "downwardAPI": _LABELS}],
                "containers": [
                    {
                        "name": "main",
                        "env": [{"name": "DAY", "value": "$(params.day)"}],
                        "volumeMounts": [{"name": "labels", "mountPath": "/labels"}],
                    }
                ],
            },
        },
    ),
    run("pipeline", templateRef={"name": "pipeline"}, params={"day": "monday", "size": "7"}),
]
"""A workspace that a nested template shares, podDefaults, and references in pods."""

SCHEDULER = scheduler(
    "last-line", jobTemplate={"pod": pod("echo working; echo done"), "resultFrom": "LastLineText"}
)
POOL = pools.pool(
    "lines",
    handlers=[
        {"name": "json", "pod": pod("echo working; echo [7]"), "resultFrom": "LastLine"},
        {"name": "invalid", "pod": pod("echo working"), "resultFrom": "LastLine"},
    ],
)
CLEANUP = [
    template(
        "cleanup",
        {"name": "unserved", "job": JOB},
        finallyTimeoutSeconds=900,
        **{
            "finally": [
                {
                    "name": "destroy",
                    "job": {"pod": pod("until [ -e /tmp/finish ]; do sleep 1; done")},
                }
            ]
        },
    ),
    run("cleanup", templateRef={"name": "cleanup"}, deletionPolicy="CancelAndWait"),
]

ALL = [*REFUSED, VERSIONED_RUN, HOLDING_BROKER, *PIPELINE, SCHEDULER, POOL, *CLEANUP]
