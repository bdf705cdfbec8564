"""Renders the pod template that the StatefulSet and the Deployment share."""

from typing import Any, Final

from anvilmq_operator import model
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import backup, pod
from anvilmq_operator.render import names as n
from anvilmq_pods import parts

DRAIN_MARGIN_S: Final = 15
"""Part of the termination grace period reserved for the preStop hook and cleanup after draining."""
ACCOUNT_HASH: Final = f"{model.GROUP}/service-account-hash"
DATA_MOUNT: Final = {"name": "data", "mountPath": "/data"}
TMP_MOUNT: Final = {"name": "tmp", "mountPath": "/tmp"}  # noqa: S108 - a path inside the pod
TMP_VOLUME: Final = {"name": "tmp", "emptyDir": {"sizeLimit": "256Mi"}}
_ADMIN_PATH: Final = pod.secret_path("admin")
_TLS_PATH: Final = pod.secret_path("tls")


def template(
    names: n.Names, broker: EffectiveBroker, *extra_secrets: dict[str, Any]
) -> dict[str, Any]:
    """Render the pod template. `extra_secrets` are additional Secret volumes to mount."""
    secrets = [*_secret_volumes(broker), *backup.secret_volumes(broker.spec.backup), *extra_secrets]
    mounts = [
        *([] if broker.uses_postgres else [DATA_MOUNT]),
        TMP_MOUNT,
        {"name": "run", "mountPath": "/run/anvilmq"},
        *pod.secret_mounts(secrets),
        *backup.mounts(broker.spec.backup),
    ]
    volumes = [
        TMP_VOLUME,
        {"name": "run", "emptyDir": {"sizeLimit": "16Mi"}},
        *secrets,
        *backup.volumes(broker.spec.backup),
    ]
    container = pod.container(
        broker,
        "broker",
        mounts,
        env=[*parts.env(settings(names, broker)), *backup.credentials(broker.spec.backup)],
        ports=[
            {"name": "grpc", "containerPort": n.GRPC_PORT, "protocol": "TCP"},
            {"name": "http", "containerPort": n.HTTP_PORT, "protocol": "TCP"},
        ],
        startupProbe=pod.probe("/startupz", period=1, failures=3600),
        readinessProbe=pod.probe("/readyz", period=5, failures=2),
        livenessProbe=pod.probe("/livez", period=10, failures=12),
        # Give proxies time to remove the endpoint before the port closes.
        lifecycle={"preStop": {"sleep": {"seconds": 5}}},
    )
    metadata = pod.metadata(broker, "broker")
    if annotations := broker.spec.service_account.annotations:
        # Replace the pod when the ServiceAccount's annotations change, because webhooks read them
        # only at its creation.
        pod.annotate(metadata, ACCOUNT_HASH, parts.fingerprint(annotations))
    return {"metadata": metadata, "spec": pod.spec(broker, container, volumes)}


def settings(names: n.Names, broker: EffectiveBroker) -> dict[str, str]:
    """Return the broker's environment variables, except those for PostgreSQL."""
    values = {
        "ANVILMQ_DATA_DIR": DATA_MOUNT["mountPath"],
        "ANVILMQ_GRPC_ADDRESS": f"[::]:{n.GRPC_PORT}",
        "ANVILMQ_HTTP_ADDRESS": f"[::]:{n.HTTP_PORT}",
        "ANVILMQ_LOCK_WAIT": "60s",
        "ANVILMQ_NAMESPACE": names.namespace,
        "ANVILMQ_DURABILITY": broker.spec.durability.lower(),
        "ANVILMQ_GRACE": f"{broker.grace_s - DRAIN_MARGIN_S}s",
        "ANVILMQ_LOG_FORMAT": "json",
    }
    if broker.spec.auth.mode == "None":
        values |= {"ANVILMQ_AUTH": "none", "ANVILMQ_ALLOW_OPEN": "1"}
    else:
        values |= {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": f"{_ADMIN_PATH}/tokens.yaml"}
    if broker.spec.tls.enabled:
        values |= {
            "ANVILMQ_TLS_CERT_FILE": f"{_TLS_PATH}/tls.crt",
            "ANVILMQ_TLS_KEY_FILE": f"{_TLS_PATH}/tls.key",
        }
    if broker.defaults_to_one_gateway and broker.resources == model.DEFAULT_RESOURCES:
        values["ANVILMQ_GATEWAYS"] = "1"
    values |= backup.settings(broker.spec.backup)
    own = {item.name: item.value for item in broker.spec.env}
    if backup.NO_PROXY in own and backup.NO_PROXY in values:
        own[backup.NO_PROXY] = f"{values[backup.NO_PROXY]},{own[backup.NO_PROXY]}"
    return values | own


def _secret_volumes(broker: EffectiveBroker) -> list[dict[str, Any]]:
    volumes = []
    if broker.spec.auth.mode != "None":
        volumes.append(pod.secret_volume("admin", n.ADMIN, "tokens.yaml"))
    if broker.spec.tls.enabled:
        secret = n.AUTO_TLS if broker.has_issued_certificate else n.TLS
        volumes.append(pod.secret_volume("tls", secret, "tls.crt", "tls.key"))
    return volumes
