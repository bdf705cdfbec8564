"""Renders the pod that moves a Broker's data between stores.

It is a plain pod rather than a Job so that its name is fixed. RBAC can then let the operator read
this pod's log, which shows the progress, and no other pod's.
"""

from typing import Any, Final

from anvilmq_operator import model
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import broker_pod, pod, postgres, revisions
from anvilmq_operator.render import names as n
from anvilmq_pods import parts

REVISION: Final = f"{model.GROUP}/revision"
"""Annotation with a hash of the pod's spec. The spec is immutable, so a change replaces the pod."""
CONTAINER: Final = "migrate"


def migration_pod(names: n.Names, broker: EffectiveBroker, *, check: bool) -> dict[str, Any]:
    """Render the pod. With `check`, it only tests the database and does not mount the volume."""
    database = broker.spec.storage.postgres
    assert database is not None
    args = ["migrate", "--to", "postgres" if broker.uses_postgres else "libsql"]
    secrets = postgres.volumes(database)
    volumes = [broker_pod.TMP_VOLUME, *secrets]
    mounts = [broker_pod.TMP_MOUNT, *pod.secret_mounts(secrets)]
    if check:
        args.append("--check")
    else:
        volumes.append({"name": "data", "persistentVolumeClaim": {"claimName": n.CLAIM}})
        mounts.append(broker_pod.DATA_MOUNT)
    settings = broker_pod.settings(names, broker) | {
        "ANVILMQ_LOG_FORMAT": "json",
        "ANVILMQ_LOG_LEVEL": "info",
    }
    container = pod.container(
        broker, CONTAINER, mounts, args=args, env=[*parts.env(settings), *postgres.env(database)]
    )
    # Each restart reads the Secret again, so a corrected password takes effect by itself.
    spec = pod.auxiliary_spec(broker, container, volumes) | {
        "restartPolicy": "OnFailure",
        "terminationGracePeriodSeconds": 5,
    }
    metadata = pod.metadata(broker, "migration")
    # A pod's spec is immutable, so the operator replaces the pod when this hash changes.
    metadata.setdefault("annotations", {})[REVISION] = parts.fingerprint(spec)
    manifest = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": names.metadata(n.MIGRATION, **metadata),
        "spec": spec,
    }
    return revisions.apply(manifest)
