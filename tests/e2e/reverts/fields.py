"""Lists the optional fields in the schemas, and gives each a value."""

import json

import yaml

from tools.cluster import chart
from tools.cluster.settings import ROOT

IRREVERSIBLE = {
    "storage.size": "A volume never shrinks.",
    "storage.storageClassName": "A volume keeps its class.",
    "storage.accessMode": "A volume keeps its access mode.",
    "storage.postgres.schema": "The jobs stay in their schema.",
    "storage.postgres.migrateFromVolume": "It moves the data.",
    "storage.postgres.migrateToVolume": "It moves the data.",
    "replicas.min": "A pool shrinks only once its broker has reported a low demand for scaleDownSeconds.",
}
"""The fields whose removal does not restore the objects, or not at once."""
WITHOUT_EFFECT = {
    "Broker": set(),
    "brokerDefaults": set(),
    "WorkerPool": {"replicas.max", "replicas.scaleDownSeconds"},
}
"""The fields that change no object by themselves."""

_PEERS = [{"namespaceSelector": {"matchLabels": {"team": "data"}}}]
_NODE_TERM = {"matchExpressions": [{"key": "pool", "operator": "Exists"}]}
_S3 = {"s3": {"url": "s3://backups/shop"}}
_PROXIES = {"dashboard": {"trustedProxies": ["10.0.0.0/8"]}}
POD_HANDLER = {
    "name": "dump",
    "pod": {"spec": {"containers": [{"name": "main", "image": "dump:1"}]}},
}

_BY_NAME = {
    "image": "registry.test/other:1",
    "imagePullSecrets": [{"name": "registry"}],
    "requests": {"cpu": "300m"},
    "limits": {"memory": "1Gi"},
    "labels": {"team": "data"},
    "commonLabels": {"cost-centre": "42"},
    "annotations": {"example.com/note": "yes"},
    "nodeSelector": {"pool": "retired"},
    "tolerations": [{"key": "dedicated", "operator": "Exists"}],
    "affinity": {
        "nodeAffinity": {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [_NODE_TERM]}
        }
    },
    "priorityClassName": "system-cluster-critical",
    "from": _PEERS,
    "metricsFrom": _PEERS,
    "env": [{"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"}],
    "endpoint": "https://s3.example.com",
    "proxy": "http://proxy.example.com:3128",
    "region": "eu-west-1",
    "schedule": "@daily",
    "restoreFrom": "never",
    "claimName": "anvilmq-backup-other",
    "url": "s3://backups/other",
    "key": "url",
    "logUrl": "https://logs.example.com/search",
    "allowedHosts": ["jobs.example.com"],
    "basePath": "/jobs",
    "trustedProxies": ["10.0.0.0/8"],
    "groupsHeader": "X-Groups",
    "tokenHeader": "X-Token",
    "groupTokens": [{"group": "data", "secretName": "anvilmq-dashboard-data"}],
    "tokenSecretName": "reports-token",
    "app": "shop:other",
    "command": ["work"],
    "handlers": [POD_HANDLER],
    "metadata": {"labels": {"team": "data"}},
    "spec": {"nodeSelector": {"pool": "retired"}},
}
_BY_PATH = {
    "backup.restoreHold": False,
    "backup.s3.caSecretRef.name": "anvilmq-backup-ca",
    "storage.postgres.secretRef.name": "anvilmq-postgres-other",
    "storage.postgres.caSecretRef.name": "anvilmq-postgres-ca",
    "durability": "Relaxed",
    "auth.mode": "None",
    "imagePullPolicy": "Always",
    "storage.deletionPolicy": "Delete",
    "replicas": 2,
}
_PREREQUISITES = {
    "backup.s3.url": {},
    "backup.claimName": {},
    "backup.restoreHold": {"backup": _S3 | {"restoreFrom": "latest"}},
    "backup.restoreSource": {"backup": _S3 | {"restoreFrom": "latest"}},
    "backup": {"backup": _S3},
    "auth": {"dashboard": {"allowAnonymous": True}},
    "networkPolicy.enabled": {"networkPolicy": {"enabled": None}},
    "dashboard.enabled": {"dashboard": {"enabled": None}},
    "dashboard.tokenHeader": _PROXIES,
    "dashboard.groupTokens": _PROXIES,
    "dashboard.groupsHeader": {
        "dashboard": _PROXIES["dashboard"] | {"groupTokens": _BY_NAME["groupTokens"]}
    },
    "readsRevisions": {
        "app": None,
        "image": None,
        "handlers": [{"name": "warm", "http": {"url": "http://shop/"}}],
    },
}
"""The prerequisites of the fields that start with each path. The first match applies."""
_REPLACED = {"command": {"app": None}, "handlers": {"app": None, "image": None}}
"""The fields that each of a pool's alternatives excludes."""


def of_resource(plural):
    """Return the schema of each optional field of a custom resource's spec, by path."""
    (version,) = yaml.safe_load((ROOT / "crds" / f"{plural}.yaml").read_text())["spec"]["versions"]
    spec = version["schema"]["openAPIV3Schema"]["properties"]["spec"]
    return {path: schema for path, schema in _leaves(spec) if path not in spec.get("required", ())}


def of_broker_defaults():
    values = json.loads((chart.DIRECTORY / "values.schema.json").read_text())
    return dict(_leaves(values["properties"]["brokerDefaults"]))


def _leaves(schema, prefix=""):
    for name, field in schema["properties"].items():
        if "properties" in field:
            yield from _leaves(field, f"{prefix}{name}.")
        elif f"{prefix}{name}" not in IRREVERSIBLE:
            yield f"{prefix}{name}", field


def before_and_after(base, path, schema):
    """Return a valid spec without the field, and the same spec with it."""
    matches = (patch for prefix, patch in _PREREQUISITES.items() if path.startswith(prefix))
    before = merged(base, next(matches, {}))
    patch = _value(path, schema)
    for name in reversed(path.split(".")):
        patch = {name: patch}
    return before, merged(before, patch | _REPLACED.get(path, {}))


def _value(path, schema):
    if path in _BY_PATH:
        return _BY_PATH[path]
    if schema.get("type") == "boolean":
        return True
    if schema.get("type") == "integer":
        return 77
    return _BY_NAME[path.rpartition(".")[2]]


def merged(base, patch):
    """Apply a JSON merge patch, and drop the maps that it empties."""
    result = dict(base)
    for name, value in patch.items():
        if value is None:
            result.pop(name, None)
        elif isinstance(value, dict):
            result[name] = merged(result.get(name, {}), value)
        else:
            result[name] = value
    return {name: value for name, value in result.items() if value != {}}
