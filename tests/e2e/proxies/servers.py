"""Real proxies in front of a broker. Running this module installs them from Debian and conda-forge
if necessary.
"""

import asyncio
import json
import os
import shutil
import subprocess
from pathlib import Path

from tests.support import debian, nginx
from tests.support.broker_process import free_ports
from tests.support.waiting import until
from tools.cluster import packages, settings

_HAPROXY = settings.CACHE / "haproxy"
_HAPROXY_PACKAGES = ("liblua5.3-0", "libopentracing1", "libopentracing-c-wrapper0", "haproxy")
_TRAEFIK = settings.CACHE / "traefik"

# HAProxy has no default timeouts, so these are the ones in Debian's configuration file.
_HAPROXY_CONFIG = """
defaults
    mode {mode}
    timeout connect 5s
    timeout client 50s
    timeout server 50s
listen anvilmq
    bind {address} {protocol}
    server broker {upstream} {protocol}
"""


def find_haproxy() -> Path:
    if path := shutil.which("haproxy", path=f"{os.environ['PATH']}:/usr/sbin"):
        return Path(path)
    binary = _HAPROXY / "usr/sbin/haproxy"
    if not binary.exists():
        for package in _HAPROXY_PACKAGES:
            debian.unpack(package, _HAPROXY)
    return binary


def find_traefik() -> Path:
    if path := shutil.which("traefik"):
        return Path(path)
    packages.install_from_conda(_TRAEFIK, "traefik=3.7.1")
    return _TRAEFIK / "bin/traefik"


class Proxy:
    """A proxy on loopback, with only the settings that it needs to forward gRPC.

    `kind` is "nginx", "haproxy-tcp", "haproxy-http" or "traefik". Only Traefik uses
    `forwarding_timeouts`.
    """

    def __init__(
        self, kind: str, directory: Path, upstream: str, forwarding_timeouts: dict[str, str] | None
    ) -> None:
        (self._port,) = free_ports(1)
        self.address = f"127.0.0.1:{self._port}"
        self._directory = directory
        self._upstream = upstream
        self._forwarding_timeouts = forwarding_timeouts
        if kind == "nginx":
            self._command = nginx.configure(
                directory, self._port, "http2", nginx.grpc_location(upstream)
            )
        elif kind == "traefik":
            self._command = self._configure_traefik()
        else:
            self._command = self._configure_haproxy(kind.removeprefix("haproxy-"))

    async def __aenter__(self):
        await self.start()
        return self

    async def __aexit__(self, *_):
        await self.kill()

    async def start(self) -> None:
        libraries = ":".join(map(str, _HAPROXY.glob("usr/lib/*-linux-gnu")))
        self._process = await asyncio.create_subprocess_exec(
            *self._command,
            cwd=self._directory,
            env={"LD_LIBRARY_PATH": libraries},
            stdin=subprocess.DEVNULL,
        )
        await until(lambda: nginx.is_listening(self._port))

    async def kill(self) -> None:
        self._process.kill()
        await self._process.wait()

    def set_traefik_route(self, *, exists: bool) -> None:
        routers = {
            "anvilmq": {
                "rule": "PathPrefix(`/`)" if exists else "Path(`/other`)",
                "service": "anvilmq",
            }
        }
        services = {"anvilmq": {"loadBalancer": {"servers": [{"url": f"h2c://{self._upstream}"}]}}}
        http = {"routers": routers, "services": services}
        if self._forwarding_timeouts:
            services["anvilmq"]["loadBalancer"]["serversTransport"] = "anvilmq"
            http["serversTransports"] = {
                "anvilmq": {"forwardingTimeouts": self._forwarding_timeouts}
            }
        (self._directory / "routes.yaml").write_text(json.dumps({"http": http}))

    def _configure_traefik(self) -> list:
        self.set_traefik_route(exists=True)
        return [
            find_traefik(),
            "--global.checkNewVersion=false",
            "--global.sendAnonymousUsage=false",
            f"--entryPoints.grpc.address={self.address}",
            "--providers.file.filename=routes.yaml",
        ]

    def _configure_haproxy(self, mode: str) -> list:
        protocol = "proto h2" if mode == "http" else ""
        config = _HAPROXY_CONFIG.format(
            mode=mode, address=self.address, upstream=self._upstream, protocol=protocol
        )
        (self._directory / "haproxy.cfg").write_text(config)
        return [find_haproxy(), "-db", "-f", "haproxy.cfg"]


if __name__ == "__main__":
    print(f"Using {find_haproxy()} and {find_traefik()}")
