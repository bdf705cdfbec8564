"""Uncached reads from the API server. All functions can raise KubeError."""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Any

from msgspec.structs import replace

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.kube import Kube, broker_lane
from anvilmq_operator.clients.rpc import Endpoint
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods, rollout
from anvilmq_operator.plan.brokers.broker import (
    DASHBOARD_REFS,
    MIGRATION_POD,
    POSTGRES_REFS,
    REFS,
    Manifest,
    Observed,
    Ref,
    is_managed,
    is_unbound,
)
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_operator.render import migration
from anvilmq_operator.render import names as n
from anvilmq_operator.render import tokens as t


async def resource(kube: Kube, key: model.Key) -> model.Resource | None:
    """Read a custom resource, or return None if it does not exist."""
    body = await kube.find(key.kind, key.namespace, key.name)
    return None if body is None else model.resource(key.kind, body)


async def namespace_is_active(kube: Kube, namespace: str) -> bool:
    """Return whether the namespace exists and is not terminating."""
    live_state = await kube.find("Namespace", "", namespace)
    return live_state is not None and "deletionTimestamp" not in live_state["metadata"]


async def broker(kube: Kube, resource: model.Resource, spec: model.BrokerSpec) -> Observed:
    """Read the Kubernetes objects that belong to a Broker."""
    namespace = resource.key.namespace
    objects, claim = await asyncio.gather(
        _objects(kube, resource, spec), kube.find("PersistentVolumeClaim", namespace, n.CLAIM)
    )
    replicas = await _replicas(kube, namespace) if spec.storage.postgres else ()
    stateful_set, deployment = (
        objects.get(("StatefulSet", n.NAME)),
        objects.get(("Deployment", n.NAME)),
    )
    pod, warning = None, ""
    if stateful_set is not None and not pods.ready_replicas(stateful_set):
        pod = await kube.find("Pod", namespace, n.POD)
        if pod is None and stateful_set["spec"].get("replicas"):
            warning = await last_warning(kube, stateful_set)
        elif claim is not None and is_unbound(claim):
            warning = await last_warning(kube, claim)
    elif deployment is not None:
        pod = rollout.unready_pod(deployment, replicas)
        warning = rollout.creation_error(deployment) or await _pending_warning(kube, pod)
    migration_pod = objects.get(MIGRATION_POD)
    warning = await _pending_warning(kube, migration_pod) or warning
    tls = await _certificate(kube, namespace, spec.tls)
    log = await _migration_log(kube, migration_pod)
    orphan = None
    if stateful_set is None and deployment is None and claim is not None:
        orphan = await kube.find("Pod", namespace, n.POD)
    return Observed(
        resource, objects, claim, pod, tls, warning, replicas, log, spec.common_labels, orphan
    )


async def with_spec(kube: Kube, observed: Observed, spec: model.BrokerSpec) -> Observed:
    """Update the parts of an observation that depend on `brokerDefaults`."""
    tls = await _certificate(kube, observed.broker.key.namespace, spec.tls)
    return replace(observed, tls=tls, common_labels=spec.common_labels)


async def _certificate(kube: Kube, namespace: str, settings: model.Tls) -> Manifest | None:
    """Read the user's TLS Secret, or else the operator's, if the Broker can use it."""
    if not settings.enabled:
        return None
    secret = await kube.find("Secret", namespace, n.TLS)
    if secret is None and settings.auto_certificate:
        return await kube.find("Secret", namespace, n.AUTO_TLS)
    return secret


async def _objects(
    kube: Kube, resource: model.Resource, spec: model.BrokerSpec
) -> dict[Ref, Manifest]:
    namespace = resource.key.namespace
    needed = [
        *REFS,
        *(POSTGRES_REFS if spec.storage.postgres else ()),
        *(DASHBOARD_REFS if spec.dashboard.enabled else ()),
    ]
    # Objects of a disabled feature can remain only until a reconciliation completes, so skip them
    # after that.
    unused = (
        []
        if _is_reconciled(resource)
        else [ref for ref in (*POSTGRES_REFS, *DASHBOARD_REFS) if ref not in needed]
    )
    responses = await asyncio.gather(
        *(kube.find(kind, namespace, name) for kind, name in needed),
        *(_leftover(kube, kind, namespace, name) for kind, name in unused),
    )
    return {
        ref: {"kind": ref[0], **live}
        for ref, live in zip(needed + unused, responses, strict=True)
        if live
    }


def _is_reconciled(resource: model.Resource) -> bool:
    status = resource.status
    return (
        status.get("observedGeneration") == resource.generation
        and conditions.reason_of(status, Condition.RECONCILING) == Reason.DONE
        and not conditions.is_true(status, Condition.STALLED)
    )


async def _leftover(kube: Kube, kind: str, namespace: str, name: str) -> Manifest | None:
    """Read an object of a disabled feature. Ignore it if it is the user's, or if the Role
    forbids reading it.
    """
    try:
        live = await kube.find(kind, namespace, name)
    except KubeError as error:
        if error.is_forbidden:
            return None
        raise
    return live if live is not None and is_managed(live) else None


async def _replicas(kube: Kube, namespace: str) -> tuple[Manifest, ...]:
    selector = ",".join(f"{name}={value}" for name, value in n.SELECTOR.items())
    listed = [pod async for pod in kube.list("Pod", namespace, label_selector=selector)]
    return tuple(pod for pod in listed if pods.phase(pod) not in ("Succeeded", "Failed"))


async def _migration_log(kube: Kube, pod: Manifest | None) -> str:
    """Return the end of a running migration's log. Progress is optional, so errors are ignored."""
    if pod is not None and pods.pod_is_ready(pod):
        with contextlib.suppress(KubeError):
            return await kube.log_tail(
                pod["metadata"]["namespace"], n.MIGRATION, migration.CONTAINER
            )
    return ""


async def _pending_warning(kube: Kube, pod: Manifest | None) -> str:
    return await last_warning(kube, pod) if pod is not None and pods.phase(pod) == "Pending" else ""


async def last_warning(kube: Kube, subject: Mapping[str, Any]) -> str:
    """Return the object's latest Event message if it is a warning. Only those show quota errors."""
    meta = subject["metadata"]
    selector = f"involvedObject.uid={meta['uid']},reason!=ExternalProvisioning,reason!=Provisioning"
    try:
        events = [
            event async for event in kube.list("Event", meta["namespace"], field_selector=selector)
        ]
    except KubeError:
        # A Role that cannot list Events must not stop reconciliation.
        return ""
    latest = max(
        events,
        key=lambda event: (event.get("lastTimestamp") or "", event.get("type") == "Warning"),
        default={},
    )
    return str(latest.get("message", "")) if latest.get("type") == "Warning" else ""


async def endpoint(kube: Kube, namespace: str, address: str) -> Endpoint | None:
    """Read the broker's connection details, or return None if its admin Secret does not exist."""
    # Every other resource in the namespace needs this read, so it must not wait behind their API
    # requests.
    with broker_lane():
        admin = await kube.find("Secret", namespace, n.ADMIN)
        if admin is None:
            return None
        binding = await kube.find("Secret", namespace, n.BINDING)
    return Endpoint(
        address.replace("{namespace}", namespace),
        t.decoded(admin, "token"),
        tls=t.decoded(binding, "uri").startswith("anvilmqs:"),
        ca=t.decoded(binding, "ca.crt"),
    )
