"""Renders a Broker's objects."""

from typing import Any

import msgspec

from anvilmq_operator import model, render
from anvilmq_operator.render import tokens as t
from anvilmq_operator.render.names import Names
from anvilmq_operator.render.statefulset import Volume, stateful_set

TOKENS = t.decide(None, None, "", t.NewTokens("admin-token", "binding-token"))
FULL = {
    "image": "registry.test/broker:0.3.1",
    "imagePullSecrets": [{"name": "registry"}],
    "storage": {"size": "50Gi", "storageClassName": "fast", "accessMode": "ReadWriteOncePod"},
    "durability": "Relaxed",
    "resources": {"requests": {"cpu": "2", "memory": "1Gi"}, "limits": {"memory": "2Gi"}},
    "tls": {"enabled": True},
    "env": [
        {"name": "ANVILMQ_MAX_FLOW_NODES", "value": "2000"},
        {"name": "ANVILMQ_LOCK_WAIT", "value": "90s"},
    ],
    "podTemplate": {
        "labels": {"team": "platform", "app.kubernetes.io/name": "not-theirs"},
        "annotations": {"note": "x"},
        "priorityClassName": "high",
        "nodeSelector": {"kubernetes.io/arch": "amd64"},
        "tolerations": [
            {"key": "dedicated", "operator": "Equal", "value": "stateful", "effect": "NoSchedule"}
        ],
        "terminationGracePeriodSeconds": 90,
    },
    "networkPolicy": {
        "enabled": True,
        "from": [{"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "keda"}}}],
        "metricsFrom": [
            {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "monitoring"}}}
        ],
    },
    "service": {"annotations": {"note": "y"}},
}


def rendered(
    spec: dict[str, Any], defaults: dict[str, Any] | None = None, ca: str | None = None
) -> list[Any]:
    fallback = msgspec.convert(defaults or {}, model.BrokerDefaults)
    broker = model.effective(
        model.broker_spec(spec, fallback, "shop"),
        fallback,
        "registry.test/broker:1",
        "anvilmq-system",
    )
    volume = Volume(broker.size, broker.access_mode, broker.storage_class_name)
    names = Names("shop", "uid-1")
    return [*render.common(names, broker, TOKENS, ca), stateful_set(names, broker, volume)]
