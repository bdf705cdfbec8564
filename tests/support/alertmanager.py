"""A real Alertmanager for tests, which listens on loopback and has no peers. Running this module
downloads it.
"""

import json
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import httpx

from tests.support import debian
from tests.support.broker_process import free_ports
from tests.support.waiting import wait_until
from tools.cluster import settings

_PACKAGE = "prometheus-alertmanager"
_PREFIX = settings.CACHE / "alertmanager"


def find_command() -> list[str]:
    """Return the command that starts Alertmanager, unpacking Debian's package if necessary."""
    if path := shutil.which("alertmanager") or shutil.which(_PACKAGE):
        return [path]
    binary = _PREFIX / "usr/bin" / _PACKAGE
    if not binary.exists():
        assert shutil.which("apt-get"), "install alertmanager and add it to the PATH"
        debian.unpack(_PACKAGE, _PREFIX)
    # Debian's build reads its templates from /usr/share, so it gets a private view of that
    # directory.
    script = 'mount --bind "$0" /usr/share && exec "$@"'
    return [
        "unshare",
        "--map-root-user",
        "--mount",
        "sh",
        "-c",
        script,
        str(_PREFIX / "usr/share"),
        str(binary),
    ]


@contextmanager
def serve(directory: Path, config: dict):
    """Yield a function that posts one alert."""
    (directory / "alertmanager.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = [
        "--config.file=alertmanager.yml",
        "--storage.path=data",
        f"--web.listen-address={address}",
    ]

    def is_ready() -> bool:
        assert server.poll() is None, "Alertmanager exited"
        try:
            return client.get("/-/ready").is_success
        except httpx.TransportError:
            return False

    with (
        httpx.Client(base_url=f"http://{address}", trust_env=False, timeout=60) as client,
        subprocess.Popen(
            [*find_command(), "--cluster.listen-address=", *flags], cwd=directory
        ) as server,
    ):
        try:
            wait_until(is_ready, description="Alertmanager is ready")
            yield lambda alert: client.post("/api/v2/alerts", json=[alert]).raise_for_status()
        finally:
            server.kill()


if __name__ == "__main__":
    print(f"Using {find_command()[-1]}")
