"""A PostgreSQL server with TLS on the test machine, which pods reach through a Service."""

import functools

from tests.support import certificates, postgres
from tools.cluster import lifecycle

HOST = "postgres"
_PAIR = certificates.self_signed(HOST, HOST)


def _secret(name, key, value):
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name},
        "stringData": {key: value},
    }


CA_SECRET = _secret("anvilmq-postgres-ca", "ca.crt", _PAIR.certificate.decode())


def url_secret(password=postgres.PASSWORD):
    return _secret("anvilmq-postgres-app", "uri", f"postgresql://broker:{password}@{HOST}/postgres")


def expose(kubectl):
    """Create the Service, and return a value for `spec.storage.postgres` with a schema for this
    namespace.
    """
    server = _server()
    kubectl.apply(
        {
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": {"name": HOST},
            "spec": {"ports": [{"port": 5432}]},
        },
        {
            "apiVersion": "discovery.k8s.io/v1",
            "kind": "EndpointSlice",
            "metadata": {"name": HOST, "labels": {"kubernetes.io/service-name": HOST}},
            "addressType": "IPv4",
            "ports": [{"port": server.port}],
            "endpoints": [{"addresses": [server.host]}],
        },
    )
    schema = kubectl.namespace.replace("-", "_")
    return {
        "secretRef": url_secret()["metadata"],
        "caSecretRef": CA_SECRET["metadata"],
        "schema": schema,
    }


@functools.cache
def _server():
    server = postgres.Server(host=lifecycle.select_engine().host_address())
    server.execute("GRANT CREATE ON DATABASE postgres TO broker")
    server.write_file("server.key", _PAIR.key)
    server.write_file("server.crt", _PAIR.certificate)
    server.execute("ALTER SYSTEM SET ssl = on")
    server.execute("SELECT pg_reload_conf()")
    return server
