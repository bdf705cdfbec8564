"""Renders the parts of the broker's pod that `spec.backup` controls.

The Secrets and the claims have reserved names. Otherwise, permission to edit a Broker, which
includes choosing its image, would give access to every Secret and volume in the namespace.
"""

from typing import Any, Final
from urllib.parse import urlsplit

from anvilmq_operator import proxies
from anvilmq_operator.model import S3, Backup, BrokerSpec
from anvilmq_operator.render import pod

SECRET: Final = "anvilmq-backup"
LOCATION: Final = "ANVILMQ_BACKUP_LOCATION"
RESTORE_FROM: Final = "ANVILMQ_RESTORE_FROM"
HOLD: Final = "ANVILMQ_RESTORE_HOLD"
ALLOW_EMPTY: Final = "OPTIONAL_ANVILMQ_RESTORE_ALLOW_EMPTY"
VOLUME: Final = "backups"
SOURCE_VOLUME: Final = "restore"
CA_VOLUME: Final = "backup-ca"
ENDPOINT: Final = "AWS_ENDPOINT_URL"
S3_ONLY_ENDPOINT: Final = "AWS_ENDPOINT_URL_S3"
PROXY: Final = "HTTPS_PROXY"
NO_PROXY: Final = "NO_PROXY"
_AMAZON_DOMAINS: Final = (".amazonaws.com", ".amazonaws.com.cn", ".amazonaws.eu", ".api.aws")
_PATH: Final = "/backups"
_SOURCE_PATH: Final = "/restore"


def effective_location(spec: BrokerSpec) -> str | None:
    """Return the backup location that the broker's pod gets, which `spec.env` can override."""
    overrides = {variable.name: variable.value for variable in spec.env}
    return (settings(spec.backup) | overrides).get(LOCATION)


def settings(backup: Backup | None) -> dict[str, str]:
    """Return the environment variables for backups and restores. Empty ones are left out."""
    if backup is None:
        return {}
    location = backup.s3.url.rstrip("/") if backup.s3 else _PATH
    values = {
        LOCATION: location,
        "ANVILMQ_BACKUP_SCHEDULE": backup.cron,
        "ANVILMQ_BACKUP_KEEP": str(backup.keep or ""),
    }
    if backup.restore_from not in ("", "never"):
        source = location
        if backup.restore_source:
            # A source without a URL is a claim, which is mounted at this path.
            source = backup.restore_source.url.rstrip("/") or _SOURCE_PATH
        # Given only a directory, the broker restores the newest backup in it.
        file_name = "" if backup.restore_from in ("latest", "auto") else backup.restore_from
        values[RESTORE_FROM] = f"{source}/{file_name}"
        # A hold keeps the restored jobs from running until a user resumes the broker.
        values[HOLD] = "1" if backup.holds else ""
        values[ALLOW_EMPTY] = "1" if backup.is_auto else ""
    if backup.s3:
        values |= {ENDPOINT: backup.s3.endpoint, "AWS_DEFAULT_REGION": backup.s3.region}
        values |= _proxy_settings(backup.s3)
        # Never fall back to the node's credentials.
        values["AWS_EC2_METADATA_DISABLED"] = "true"
        if backup.s3.ca_secret_ref:
            values["AWS_CA_BUNDLE"] = f"{pod.secret_path(CA_VOLUME)}/ca.crt"
    return {name: value for name, value in values.items() if value}


def _proxy_settings(s3: S3) -> dict[str, str]:
    """Return the variables that send S3 and STS requests through a proxy. gRPC ignores them."""
    if not s3.proxy:
        return {}
    direct = list(proxies.DIRECT)
    host = _host(s3.endpoint)
    if host and proxies.is_in_cluster(host):
        direct.append(host)
    return {PROXY: s3.proxy, "HTTP_PROXY": s3.proxy, NO_PROXY: ",".join(direct)}


def is_s3_setting(name: str) -> bool:
    """Return whether an environment variable configures the S3 client."""
    return name.startswith("AWS_") or name.endswith("_PROXY")


def limit_endpoint_to_s3(env: list[dict[str, Any]]) -> None:
    """Keep an endpoint of Amazon S3 from also receiving the requests for STS.

    Any other server keeps receiving them, because it may issue its own credentials.
    """
    for variable in env:
        if variable["name"] == ENDPOINT and _host(variable["value"]).endswith(_AMAZON_DOMAINS):
            variable["name"] = S3_ONLY_ENDPOINT


def decline_default_hold(env: list[dict[str, Any]]) -> None:
    """Turn off the hold that the broker adds by default, if the pod restores without one."""
    names = {variable["name"] for variable in env}
    if RESTORE_FROM in names and HOLD not in names:
        env.append({"name": HOLD, "value": "0"})


def _host(url: str) -> str:
    """Return the host of a URL, or an empty string if it has none or is malformed."""
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def credentials(backup: Backup | None) -> list[dict[str, Any]]:
    """Return references to the S3 keys. They are optional, so that a missing Secret cannot stop the
    broker.
    """
    if backup is None or backup.s3 is None:
        return []
    return [
        {"name": key, "valueFrom": {"secretKeyRef": {"name": SECRET, "key": key, "optional": True}}}
        for key in ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
    ]


def secret_volumes(backup: Backup | None) -> list[dict[str, Any]]:
    """Return the volume for the S3 server's CA certificate, if there is one. It is optional, like
    the keys.
    """
    if backup is None or backup.s3 is None or backup.s3.ca_secret_ref is None:
        return []
    volume = pod.secret_volume(CA_VOLUME, backup.s3.ca_secret_ref.name, "ca.crt")
    volume["secret"]["optional"] = True
    return [volume]


def mounts(backup: Backup | None) -> list[dict[str, Any]]:
    """Return a mount for each of the `volumes`."""
    options: dict[str, dict[str, Any]] = {
        VOLUME: {"mountPath": _PATH},
        SOURCE_VOLUME: {"mountPath": _SOURCE_PATH, "readOnly": True},
    }
    return [{"name": volume["name"], **options[volume["name"]]} for volume in volumes(backup)]


def volumes(backup: Backup | None) -> list[dict[str, Any]]:
    """Return the volumes to back up to and to restore from, if there are any."""
    if backup is None:
        return []
    claims = {
        VOLUME: backup.claim_name,
        SOURCE_VOLUME: backup.restore_source and backup.restore_source.claim_name,
    }
    return [
        {"name": name, "persistentVolumeClaim": {"claimName": claim}}
        for name, claim in claims.items()
        if claim
    ]
