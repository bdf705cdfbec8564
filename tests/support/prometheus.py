"""A real Prometheus server for tests, which listens on loopback and scrapes one broker."""

import json
import shutil
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support import debian
from tests.support.broker_process import free_ports
from tools.cluster import packages, settings

_PREFIX = settings.CACHE / "prometheus"


def find_binary(name: str) -> Path:
    """Return the path of `prometheus` or `promtool`, installing it from Debian if necessary.

    The package is unpacked into the cache. Its maintainer scripts do not run, so no service is
    enabled or started.
    """
    if path := shutil.which(name):
        return Path(path)
    binary = _PREFIX / "usr/bin" / name
    if not binary.exists():
        assert shutil.which("apt-get"), f"install {name} and add it to the PATH"
        debian.unpack("prometheus", _PREFIX)
    if not binary.exists():
        # Newer Debian releases package promtool separately.
        debian.unpack(name, _PREFIX)
    return binary


@contextmanager
def serve(
    directory: Path,
    target: str,
    labels: dict[str, str],
    rules: Path,
    other_targets: Sequence[str] = (),
):
    """Scrape a target and evaluate rules every second. Yield a function for instant queries."""
    targets = [{"targets": [target], "labels": labels}, {"targets": list(other_targets)}]
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(rules)],
        "scrape_configs": [{"job_name": "test", "static_configs": targets}],
    }
    (directory / "prometheus.yml").write_text(json.dumps(config))
    address = f"127.0.0.1:{free_ports(1)[0]}"
    flags = [
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=tsdb",
        f"--web.listen-address={address}",
    ]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def query(expression: str) -> list[dict]:
        assert server.poll() is None, "Prometheus exited"
        try:
            with opener.open(
                f"http://{address}/api/v1/query?query={urllib.parse.quote(expression)}"
            ) as response:
                return json.load(response)["data"]["result"]
        except urllib.error.HTTPError as error:
            # While the server is starting, it responds with 503 or refuses connections.
            if error.code != 503:
                raise
            error.close()
            return []
        except OSError:
            return []

    with subprocess.Popen(
        [find_binary("prometheus"), "--log.level=warn", *flags], cwd=directory
    ) as server:
        try:
            yield query
        finally:
            server.kill()


if __name__ == "__main__":
    packages.install_clients()
    print(f"Using {find_binary('prometheus')} and {find_binary('promtool')}")
