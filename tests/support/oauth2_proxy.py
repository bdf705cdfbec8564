"""A real oauth2-proxy with one local user. Running this module installs it from conda-forge."""

import asyncio
import base64
import contextlib
import hashlib
import subprocess
from pathlib import Path

from tests.support.broker_process import free_ports
from tests.support.nginx import is_listening
from tools.cluster.packages import install_from_conda

USER, PASSWORD = "kim", "test-password"
_PREFIX = Path.home() / ".cache/anvilmq/oauth2-proxy"


def find_binary():
    install_from_conda(_PREFIX, "oauth2-proxy=7.15")
    return _PREFIX / "bin/oauth2-proxy"


@contextlib.asynccontextmanager
async def serve(directory, upstream, group):
    """Serve `upstream` to a user of `group` who signs in with a password, and yield the URL."""
    (port,) = free_ports(1)
    url = f"http://127.0.0.1:{port}"
    digest = base64.b64encode(hashlib.sha1(PASSWORD.encode()).digest()).decode()
    (directory / "users").write_text(f"{USER}:{{SHA}}{digest}\n")
    command = [
        find_binary(),
        f"--http-address=127.0.0.1:{port}",
        f"--upstream={upstream}",
        "--htpasswd-file=users",
        f"--htpasswd-user-group={group}",
        f"--cookie-secret={'0' * 32}",
        "--cookie-secure=false",
        # A provider is required, although the test never uses it.
        "--provider=oidc",
        "--client-id=unused",
        "--client-secret=unused",
        "--skip-oidc-discovery",
        *(f"--{name}-url={url}/unused" for name in ("oidc-issuer", "oidc-jwks", "login", "redeem")),
    ]
    with subprocess.Popen(command, cwd=directory) as process:  # noqa: ASYNC220
        try:
            while not await is_listening(port):
                assert process.poll() is None, "oauth2-proxy exited"
                await asyncio.sleep(0.05)
            yield url
        finally:
            process.kill()


if __name__ == "__main__":
    print(f"Using {find_binary()}")
