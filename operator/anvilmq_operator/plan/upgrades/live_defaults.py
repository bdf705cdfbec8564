"""Reads the `brokerDefaults` that a broker's workload was rendered from.

Earlier releases did not record them, so they are then deduced from the pod template.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any, Final

from anvilmq_operator import model
from anvilmq_operator.plan import drift, rollout
from anvilmq_operator.plan.brokers.broker import Manifest, Observed
from anvilmq_operator.plan.upgrades import paced_defaults
from anvilmq_operator.plan.upgrades.proof import Values
from anvilmq_operator.render import backup, broker_pod, deployment, revisions
from anvilmq_operator.render import names as n

_COPIED_FIELDS: Final = (
    "nodeSelector",
    "tolerations",
    "affinity",
    "priorityClassName",
    "terminationGracePeriodSeconds",
)
_IDS: Final = ("runAsUser", "runAsGroup", "fsGroup")
_OTHER_ANNOTATIONS: Final = (
    broker_pod.ACCOUNT_HASH,
    n.POD_REVISION,
    "kubectl.kubernetes.io/restartedAt",
)
"""The annotations of a pod that do not come from `podTemplate`."""


def read(observed: Observed, defaults: model.BrokerDefaults) -> Values | None:
    """Return the workload's defaults, or None if there is no workload. `defaults` are the
    latest.
    """
    workload = observed.workload
    if workload is None:
        return None
    record = (workload["metadata"].get("annotations") or {}).get(n.DEFAULTS, "")
    return paced_defaults.decode(record) or _deduce(observed, workload, defaults)


def _deduce(observed: Observed, workload: Manifest, defaults: model.BrokerDefaults) -> Values:
    """Return the latest defaults, with the live value of each field in which the pod differs from
    them.
    """
    broker = paced_defaults.effective(observed.broker, rollout.requested_image(workload), defaults)
    if observed.deployment is not None and broker.uses_postgres:
        template = deployment.template(observed.names, broker, generation=1)
    else:
        template = broker_pod.template(observed.names, broker)
    live_template = workload["spec"]["template"]
    revisions.apply(template, revisions.revision_of(live_template))
    expected = _settings(template, broker.spec.common_labels, observed.broker)
    live = _settings(live_template, workload["metadata"].get("labels") or {}, observed.broker)
    if expected["imagePullPolicy"] is None and live["imagePullPolicy"] == "IfNotPresent":
        live["imagePullPolicy"] = None  # The API server has filled it in.

    values = dict(paced_defaults.values_of(defaults))
    own = paced_defaults.overridden(observed.broker.spec)
    values |= {
        path: value
        for path, value in live.items()
        if path not in own and not drift.is_equivalent({path: expected[path]}, {path: value})
    }
    if _account_hash(template) != _account_hash(live_template):
        account = observed.objects.get(("ServiceAccount", n.NAME))
        values["serviceAccount"] = {"annotations": drift.own_annotations(account or {})}
    return values


def _settings(
    template: Manifest, workload_labels: Collection[str], broker: model.Resource
) -> dict[str, Any]:
    """Return defaults that would render this pod template, except `serviceAccount`."""
    pod = template["spec"]
    container: Manifest = next((one for one in pod["containers"] if one["name"] == "broker"), {})
    volumes = {volume["name"]: volume for volume in pod.get("volumes") or ()}
    own_labels = {*n.LABELS, *(broker.spec.get("commonLabels") or ())}
    labels = _without(template["metadata"].get("labels"), own_labels)
    security = pod.get("securityContext") or {}
    return {
        "imagePullPolicy": container.get("imagePullPolicy"),
        "imagePullSecrets": pod.get("imagePullSecrets"),
        "resources": container.get("resources") or {},
        "tls": {"enabled": "tls" in volumes},
        "backup": _backup(container, volumes, broker.key.namespace),
        "commonLabels": {name: value for name, value in labels.items() if name in workload_labels},
        "podTemplate.labels": _without(labels, workload_labels),
        "podTemplate.annotations": _without(
            template["metadata"].get("annotations"), _OTHER_ANNOTATIONS
        ),
        "podTemplate.securityContext": {name: security[name] for name in _IDS if name in security},
        **{f"podTemplate.{name}": pod.get(name) for name in _COPIED_FIELDS},
    }


def _backup(container: Manifest, volumes: Mapping[str, Manifest], namespace: str) -> Manifest:
    variables = {item["name"]: item.get("value", "") for item in container.get("env") or ()}
    location = variables.get(backup.LOCATION, "")
    if not location.startswith("s3://"):
        return {}  # A default location is always in S3.
    s3: Manifest = {
        "url": location.removesuffix(f"/{namespace}"),
        "endpoint": variables.get(backup.S3_ONLY_ENDPOINT) or variables.get(backup.ENDPOINT, ""),
        "region": variables.get("AWS_DEFAULT_REGION", ""),
        "proxy": variables.get(backup.PROXY, ""),
    }
    if volume := volumes.get(backup.CA_VOLUME):
        s3["caSecretRef"] = {"name": volume["secret"]["secretName"]}
    result: Manifest = {"s3": s3, "schedule": variables.get("ANVILMQ_BACKUP_SCHEDULE", "")}
    keep = variables.get("ANVILMQ_BACKUP_KEEP", "")
    if keep.isdecimal():
        result["keep"] = int(keep)
    if backup.RESTORE_FROM in variables:
        result["restoreFrom"] = "auto" if backup.ALLOW_EMPTY in variables else "latest"
        result["restoreHold"] = "ANVILMQ_RESTORE_HOLD" in variables
    return result


def _account_hash(template: Manifest) -> str | None:
    annotations: Mapping[str, str] = template["metadata"].get("annotations") or {}
    return annotations.get(broker_pod.ACCOUNT_HASH)


def _without(values: Mapping[str, str] | None, names: Collection[str]) -> dict[str, str]:
    return {name: value for name, value in (values or {}).items() if name not in names}
