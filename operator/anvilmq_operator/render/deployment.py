"""Renders the Deployment of a Broker on PostgreSQL, and the objects that accompany it."""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import broker_pod, pod, postgres, revisions, tokens
from anvilmq_operator.render import names as n
from anvilmq_operator.render.revisions import Revision
from anvilmq_pods import parts

GENERATION: Final = "ANVILMQ_GENERATION"
"""Setting that tells replicas with incompatible builds which of them is newer."""
_EVICTABLE_VOLUMES: Final = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes"
_LINK_FILES: Final = {
    "ANVILMQ_LINK_CERT_FILE": "tls.crt",
    "ANVILMQ_LINK_KEY_FILE": "tls.key",
    "ANVILMQ_LINK_CA_FILE": "ca.crt",
}
_POD_FIELDS: Final = {
    "ANVILMQ_ADVERTISE_HOST": "status.podIP",
    "ANVILMQ_REPLICA_NAME": "metadata.name",
}


def objects(
    names: n.Names,
    broker: EffectiveBroker,
    link: Mapping[str, str],
    generation: int,
    revision: Revision,
) -> list[dict[str, Any]]:
    """Render the manifests. `link` holds the certificates for connections between replicas."""
    secret = {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": names.metadata(n.LINK),
        "type": "Opaque",
        "data": tokens.encoded(link),
    }
    budgets = [_disruption_budget(names)] if broker.spec.replicas > 1 else []
    return [secret, *budgets, _deployment(names, broker, generation, revision)]


def _deployment(
    names: n.Names, broker: EffectiveBroker, generation: int, revision: Revision
) -> dict[str, Any]:
    # Stop a replica before its replacement is ready only if that still leaves a leader and a
    # standby.
    update = {"maxSurge": 1, "maxUnavailable": 1 if broker.spec.replicas >= 3 else 0}
    return {
        "apiVersion": "apps/v1",
        "kind": "Deployment",
        "metadata": names.metadata(n.NAME, annotations={n.IMAGE: broker.image}),
        "spec": {
            "replicas": 0 if broker.spec.suspend else broker.spec.replicas,
            "strategy": {"type": "RollingUpdate", "rollingUpdate": update},
            "revisionHistoryLimit": 3,
            "selector": {"matchLabels": dict(n.SELECTOR)},
            "template": revisions.apply(template(names, broker, generation), revision),
        },
    }


def template(names: n.Names, broker: EffectiveBroker, generation: int) -> dict[str, Any]:
    """Render the pod template of the replicas."""
    database = broker.spec.storage.postgres
    assert database is not None
    link = pod.secret_volume("link", n.LINK, *_LINK_FILES.values())
    result = broker_pod.template(names, broker, link, *postgres.volumes(database))
    # The Cluster Autoscaler keeps a node that has a pod with an emptyDir volume, unless the pod
    # lists that volume.
    scratch = [volume["name"] for volume in result["spec"]["volumes"] if "emptyDir" in volume]
    pod.annotate(result["metadata"], _EVICTABLE_VOLUMES, ",".join(scratch))
    pod.leave_lost_nodes(result["spec"])
    (container,) = result["spec"]["containers"]
    container["env"] += [*postgres.env(database), *_replica_env(generation)]
    container["ports"].append({"name": "link", "containerPort": n.LINK_PORT, "protocol": "TCP"})
    # Every replica fails this probe during an election, which must not empty the Service.
    container["readinessProbe"] = pod.probe("/readyz", period=2, failures=5)
    result["spec"]["topologySpreadConstraints"] = [
        {
            "topologyKey": "kubernetes.io/hostname",
            "maxSkew": 1,
            "whenUnsatisfiable": "ScheduleAnyway",
            **_same_revision(),
        }
    ]
    # Zones use anti-affinity, because the scheduler ignores all spread constraints on a node that
    # lacks a zone label.
    zones = {
        "weight": 100,
        "podAffinityTerm": {"topologyKey": "topology.kubernetes.io/zone", **_same_revision()},
    }
    anti_affinity = {"preferredDuringSchedulingIgnoredDuringExecution": [zones]}
    result["spec"]["affinity"] = {"podAntiAffinity": anti_affinity, **(broker.pod.affinity or {})}
    return result


def _same_revision() -> dict[str, Any]:
    return {
        "labelSelector": {"matchLabels": dict(n.SELECTOR)},
        "matchLabelKeys": ["pod-template-hash"],
    }


def _replica_env(generation: int) -> list[dict[str, Any]]:
    """Return the environment variables for the link, which is the TLS connection between replicas.

    `generation` numbers the rollout, so that newer replicas can take over from an incompatible
    leader.
    """
    values = {name: f"{pod.secret_path('link')}/{file}" for name, file in _LINK_FILES.items()}
    values |= {"ANVILMQ_LINK_ADDRESS": f"[::]:{n.LINK_PORT}", GENERATION: str(generation)}
    fields = [
        {"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}}
        for name, path in _POD_FIELDS.items()
    ]
    return [*parts.env(values), *fields]


def _disruption_budget(names: n.Names) -> dict[str, Any]:
    return {
        "apiVersion": "policy/v1",
        "kind": "PodDisruptionBudget",
        "metadata": names.metadata(n.NAME),
        "spec": {
            "maxUnavailable": 1,
            # A database outage makes every replica unready, which must not block a node drain.
            "unhealthyPodEvictionPolicy": "AlwaysAllow",
            "selector": {"matchLabels": dict(n.SELECTOR)},
        },
    }
