"""Uncached reads from the API server. All functions can raise KubeError."""

from __future__ import annotations

import asyncio
from typing import Any

from anvilmq_operator import model
from anvilmq_operator.clients.kube import Kube, broker_lane
from anvilmq_operator.clients.rpc import Endpoint
from anvilmq_operator.errors import KubeError
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.broker import REFS, Observed, is_unbound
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


async def broker(kube: Kube, resource: model.Resource) -> Observed:
    """Read the Kubernetes objects that belong to a Broker."""
    namespace = resource.key.namespace
    *live_state, claim = await asyncio.gather(
        *(kube.find(kind, namespace, name) for kind, name in REFS),
        kube.find("PersistentVolumeClaim", namespace, n.CLAIM),
    )
    objects = {ref: live for ref, live in zip(REFS, live_state, strict=True) if live is not None}
    for (kind, _), live in objects.items():
        live.setdefault("kind", kind)
    stateful_set = objects.get(("StatefulSet", n.NAME))
    pod = tls = None
    warning = ""
    if stateful_set is not None and not pods.is_ready(stateful_set):
        pod = await kube.find("Pod", namespace, n.POD)
        if pod is None and stateful_set["spec"].get("replicas"):
            warning = await _last_warning(kube, stateful_set)
        elif claim is not None and is_unbound(claim):
            warning = await _last_warning(kube, claim)
    if (resource.spec.get("tls") or {}).get("enabled"):
        tls = await kube.find("Secret", namespace, n.TLS)
    return Observed(resource, objects, claim, pod, tls, warning)


async def _last_warning(kube: Kube, subject: dict[str, Any]) -> str:
    """Return the message of the object's latest Event if it is a warning. Quota errors appear nowhere else."""
    meta = subject["metadata"]
    selector = f"involvedObject.uid={meta['uid']},reason!=ExternalProvisioning,reason!=Provisioning"
    try:
        events = [event async for event in kube.list("Event", meta["namespace"], field_selector=selector)]
    except KubeError:
        # A Role from an older chart cannot list Events, which must not stop reconciliation.
        return ""
    latest = max(
        events, key=lambda event: (event.get("lastTimestamp") or "", event.get("type") == "Warning"), default={}
    )
    return str(latest.get("message", "")) if latest.get("type") == "Warning" else ""


async def endpoint(kube: Kube, namespace: str, address: str) -> Endpoint | None:
    """Read the broker's connection details, or return None if its admin Secret does not exist."""
    # Every other resource in the namespace needs this read, so it must not wait behind their API requests.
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
