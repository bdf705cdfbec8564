"""A real image registry on the loopback interface."""

import json
import shutil
import subprocess
from contextlib import contextmanager

import httpx

from tests.support import debian
from tests.support.broker_process import free_ports
from tools.cluster import settings

_PREFIX = settings.CACHE / "registry"
_MANIFEST_TYPES = (
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
)


def find_binary():
    """Return the path of the registry server, unpacking it from Debian if necessary."""
    binary = shutil.which("docker-registry") or _PREFIX / "usr/bin/docker-registry"
    if not shutil.which(binary):
        debian.unpack("docker-registry", _PREFIX)
    return binary


@contextmanager
def serve(directory):
    """Start a registry and yield a client for its API."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    config = {
        "version": "0.1",
        "log": {"level": "error", "accesslog": {"disabled": True}},
        "storage": {"filesystem": {"rootdirectory": str(directory / "storage")}},
        "http": {"addr": address},
    }
    (directory / "config.yml").write_text(json.dumps(config))
    headers, transport = {"Accept": ", ".join(_MANIFEST_TYPES)}, httpx.HTTPTransport(retries=8)
    with (
        (directory / "registry.log").open("w") as log,
        subprocess.Popen([find_binary(), "serve", directory / "config.yml"], stderr=log) as server,
        httpx.Client(
            base_url=f"http://{address}/v2/", headers=headers, transport=transport, timeout=60
        ) as client,
    ):
        try:
            client.get("").raise_for_status()
            yield client
        finally:
            server.kill()
