"""A real reverse proxy. Running this module installs nginx from Debian if necessary."""

import asyncio
import contextlib
import os
import shutil
import subprocess

from tests.support.broker_process import free_ports
from tools.cluster import packages

_CONFIG = """
daemon off; master_process off; pid nginx.pid; error_log stderr; events {{}}
http {{
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server {{ listen 127.0.0.1:{port} {protocol}; {location} }}
}}
"""
_HTTP_LOCATION = """
location {prefix}/ {{
    proxy_pass {upstream};
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-Prefix {prefix};
    proxy_set_header Authorization "Bearer {token}";
}}
"""


def find_binary():
    return shutil.which("nginx", path=f"{os.environ['PATH']}:/usr/sbin")


@contextlib.asynccontextmanager
async def proxy(directory, upstream, prefix, token):
    """Serve `upstream` under a prefix, which is stripped, and add a token as an authenticating
    proxy would.
    """
    async with _serving(
        directory, "", _HTTP_LOCATION.format(upstream=upstream, prefix=prefix, token=token)
    ) as address:
        yield f"http://{address}{prefix}/"


def grpc_proxy(directory, upstream, directives=""):
    """Forward gRPC calls to `upstream`, and provide the proxy's address."""
    return _serving(directory, "http2", grpc_location(upstream, directives))


def grpc_location(upstream, directives=""):
    return f"location / {{ grpc_pass grpc://{upstream}; {directives} }}"


def configure(directory, port, protocol, location):
    """Write a configuration file, and return the command that serves it."""
    assert find_binary(), "install nginx"
    (directory / "nginx.conf").write_text(
        _CONFIG.format(port=port, protocol=protocol, location=location)
    )
    return [find_binary(), "-e", "stderr", "-p", directory, "-c", "nginx.conf"]


@contextlib.asynccontextmanager
async def _serving(directory, protocol, location):
    (port,) = free_ports(1)
    with subprocess.Popen(configure(directory, port, protocol, location)) as process:  # noqa: ASYNC220
        try:
            while not await is_listening(port):
                assert process.poll() is None
                await asyncio.sleep(0.05)
            yield f"127.0.0.1:{port}"
        finally:
            process.kill()


async def is_listening(port):
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True


if __name__ == "__main__":
    if not find_binary():
        if os.geteuid() or not shutil.which("apt-get"):
            raise SystemExit("error: install nginx (apt-get install nginx-light)")
        packages.install_from_debian("nginx-light")
    print(f"Using {find_binary()}")
