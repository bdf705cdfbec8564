"""Renders the connection to PostgreSQL for the broker and migration pods.

The pods read the Secrets directly, so the operator never sees the password. The CRD reserves a
prefix for the Secrets' names. Otherwise, permission to edit a Broker would give access to every
Secret in the namespace.
"""

from typing import Any, Final

from anvilmq_operator.model import Postgres
from anvilmq_operator.render import pod
from anvilmq_pods import parts

CA_VOLUME: Final = "postgres-ca"


def env(postgres: Postgres) -> list[dict[str, Any]]:
    """Render the connection settings."""
    values = {"ANVILMQ_STORE": "postgres"}
    if postgres.schema:
        values["ANVILMQ_POSTGRES_SCHEMA"] = postgres.schema
    if postgres.ca_secret_ref:
        values["ANVILMQ_POSTGRES_CA_FILE"] = f"{pod.secret_path(CA_VOLUME)}/ca.crt"
    url = {"secretKeyRef": {"name": postgres.secret_ref.name, "key": postgres.key}}
    return [*parts.env(values), {"name": "ANVILMQ_POSTGRES_URL", "valueFrom": url}]


def volumes(postgres: Postgres) -> list[dict[str, Any]]:
    """Render the volume for the server's CA certificate, if there is one."""
    return (
        [pod.secret_volume(CA_VOLUME, postgres.ca_secret_ref.name, "ca.crt")]
        if postgres.ca_secret_ref
        else []
    )
