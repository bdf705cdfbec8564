"""Renders the pod that restores a backup. It is a plain pod, so that RBAC can name it."""

import inspect
from typing import Any, Final

from anvilmq_manifests.restore_requests import REPLACED_PREFIX
from anvilmq_operator import model, restore_script
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.render import backup, broker_pod, pod, revisions
from anvilmq_operator.render import names as n
from anvilmq_pods import parts

REQUEST_ID: Final = f"{model.GROUP}/restore-id"
"""Annotation that names the request which the pod executes."""
CONTAINER: Final = "restore"
_MAX_DURATION_S: Final = 6 * 3_600
_PROBE: Final = {
    "exec": {"command": ["python", "-S", "-c", "pass"]},
    "periodSeconds": 60,
    "timeoutSeconds": 30,
    "failureThreshold": 10,
}
"""Common admission policies require probes on every container, even one that serves nothing."""


def restore_pod(
    names: n.Names, broker: EffectiveBroker, request_id: str, source: str, *, hold: bool
) -> dict[str, Any]:
    """Render the pod. `source` is a file in the backup location, or a replaced database."""
    data_dir = broker_pod.DATA_MOUNT["mountPath"]
    settings = broker_pod.settings(names, broker)
    if not source.startswith(REPLACED_PREFIX):
        location = settings.get(backup.LOCATION, f"{data_dir}/backups")
        source = f"{location.rstrip('/')}/{source}"
    args = [f"--data-dir={data_dir}", f"--source={source}", f"--id={request_id}"]
    if hold:
        args.append("--hold")
    s3_settings = {name: value for name, value in settings.items() if backup.is_s3_setting(name)}
    secrets = backup.secret_volumes(broker.spec.backup)
    container = pod.container(
        broker,
        CONTAINER,
        [
            broker_pod.DATA_MOUNT,
            broker_pod.TMP_MOUNT,
            *pod.secret_mounts(secrets),
            *backup.mounts(broker.spec.backup),
        ],
        command=["python", "-c", inspect.getsource(restore_script)],
        args=args,
        env=[*parts.env(s3_settings), *backup.credentials(broker.spec.backup)],
        readinessProbe=_PROBE,
        livenessProbe=_PROBE,
    )
    volumes = [
        {"name": "data", "persistentVolumeClaim": {"claimName": n.CLAIM}},
        broker_pod.TMP_VOLUME,
        *secrets,
        *backup.volumes(broker.spec.backup),
    ]
    # Only the operator repeats an attempt. A restarted container could succeed after the operator
    # has reported that nothing changed.
    spec = pod.auxiliary_spec(broker, container, volumes) | {
        "restartPolicy": "Never",
        "activeDeadlineSeconds": _MAX_DURATION_S,
        "terminationGracePeriodSeconds": 1,
    }
    metadata = pod.metadata(broker, "restore")
    metadata.setdefault("annotations", {})[REQUEST_ID] = request_id
    manifest = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": names.metadata(n.RESTORE, **metadata),
        "spec": spec,
    }
    return revisions.apply(manifest)
