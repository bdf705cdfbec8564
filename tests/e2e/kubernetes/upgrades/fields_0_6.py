"""Manifests that together use every field that version 0.6.0 added."""

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.resources import JOB, broker, run, scheduler
from tests.e2e.kubernetes.upgrades.manifests import pod, template
from tools.cluster import images

_FIRST = {"name": "first", "job": JOB}
_COMPARISONS = {"in": ["1"], "notIn": ["1"], "greaterThan": 0, "lessThan": 2}
_ANY = [{"value": "$(steps.first.result)", name: operand} for name, operand in _COMPARISONS.items()]
_CHOICE = {"name": "second", "job": JOB, "when": {"any": _ANY}}
_ALERT = [{"name": "alert", "type": "Object"}]

REFUSED = [
    template(
        "concurrency",
        _FIRST,
        concurrency={"limit": 2, "key": "a", "name": "shared", "timeoutSeconds": 60},
    ),
    template("steps-any", _FIRST, _CHOICE),
    template("finally-any", _FIRST, **{"finally": [_CHOICE]}),
    template(
        "field-in-data",
        {"name": "only", "job": JOB | {"data": {"a": "$(params.alert.name)"}}},
        params=_ALERT,
    ),
    template(
        "field-in-pod",
        {"name": "only", "job": {"pod": pod("true", A="$(params.alert.name)")}},
        params=_ALERT,
    ),
]
"""Definitions that need a newer broker."""
REFUSED_DASHBOARDS = {"api": True, "logUrl": "https://logs.example.com/?pod={pod}"}
"""Fields of `spec.dashboard` that need a newer image."""


def dashboard(field, **spec):
    return broker(dashboard={"enabled": True, field: REFUSED_DASHBOARDS[field]}, **spec)


def _fields_job(script, **variables):
    """Return a job whose result has the lines that the script prints."""
    spec = pod(f'({script}) >> "$ANVILMQ_RESULT_FILE"', **variables)["spec"] | {
        "securityContext": {"fsGroup": 65532}
    }
    return {"pod": {"spec": spec}, "resultFrom": "Fields"}


def _chosen_job():
    """Return a job that has no workspace, and that takes the names in its pod from references."""
    job = _fields_job('test ! -e /workspace && echo "team=$TEAM" && echo "region=$REGION"')
    job["pod"]["metadata"] = {"labels": {"team": "$(params.team)"}}
    spec = job["pod"]["spec"]
    spec |= {
        "serviceAccountName": "$(params.account)",
        "nodeSelector": {"kubernetes.io/os": "$(params.os)"},
    }
    sources = [
        {source: {"name": "team-$(params.team)"}} for source in ("secretRef", "configMapRef")
    ]
    spec["containers"][0] |= {"image": "$(params.image)", "envFrom": sources}
    return job | {"workspace": False}


_NAMES = {"team": "sales", "account": "default", "os": "linux", "image": images.STOCK}
PIPELINE = [
    template(
        "day",
        {
            "name": "write",
            "job": _fields_job('echo "$DAY" >> /workspace/days', DAY="$(params.day)"),
        },
        {
            "name": "read",
            "dependsOn": ["write"],
            "job": _fields_job("printf days=; paste -s /workspace/days"),
        },
        params=[{"name": "day"}],
        workspace={"size": "1Mi", "private": True},
        result="$(steps.read.result.days)",
    ),
    template(
        "week",
        {
            "name": "days",
            "forEach": ["mon", "tue"],
            "template": {"name": "day", "params": {"day": "$(item)"}},
        },
        {"name": "chosen", "job": _chosen_job()},
        params=[{"name": name} for name in _NAMES],
        workspace={"size": "1Mi"},
        allowedNames={
            "images": [images.STOCK],
            "secrets": ["team-*"],
            "configMaps": ["team-*"],
            "claims": ["team-*"],
            "serviceAccounts": ["default"],
            "nodes": ["linux"],
            "labels": ["sales"],
        },
        result={"days": "$(steps.days.result)", "chosen": "$(steps.chosen.result)"},
        **{
            "finally": [
                {"name": "report", "job": _fields_job("echo rows:=2") | {"workspace": False}}
            ]
        },
    ),
    run("week", templateRef={"name": "week"}, params=_NAMES),
]
"""Private workspaces, steps without a workspace, result fields, and names that are chosen at run
time.
"""
PIPELINE_INPUTS = [
    {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": "team-sales"},
        "stringData": {"TEAM": "sales"},
    },
    {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "team-sales"},
        "data": {"REGION": "eu"},
    },
]
PIPELINE_RESULT = {"days": ["mon", "tue"], "chosen": {"team": "sales", "region": "eu"}}

_HOOK = {"urlFrom": {"secretName": "hook"}}
_VERSION = _fields_job("echo version=1.10")
HANDLERS = [
    template(
        "announce",
        {"name": "post", "job": {"data": {"from": "step"}, "http": _HOOK}},
        **{"finally": [{"name": "last", "job": {"data": {"from": "finally"}, "http": _HOOK}}]},
    ),
    scheduler("post", jobTemplate={"data": {"from": "scheduler"}, "http": _HOOK}),
    scheduler("version", jobTemplate=_VERSION),
    pools.pool(
        "tools", handlers=[{"name": "post", "http": _HOOK}, {"name": "version", **_VERSION}]
    ),
]
"""A secret URL and result fields, in each kind of resource that has handlers."""

ALL = [*REFUSED, *map(dashboard, REFUSED_DASHBOARDS), *PIPELINE, *HANDLERS]
