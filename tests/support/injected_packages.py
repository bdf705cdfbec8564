"""OpenTelemetry's packages for automatic instrumentation, as its operator injects them into pods.

Run this module to install them for the strict cluster, whose network may have no external route.
"""

import subprocess
import sys
from pathlib import Path

from tools.cluster import settings

HOOK = "opentelemetry/instrumentation/auto_instrumentation"
"""The directory with the `sitecustomize` module, which must come first on PYTHONPATH."""
FOR_CLUSTER = settings.ROOT / "build/opentelemetry-packages"
_VERSION = "0.66b1"
_LIBRARIES = ["aiohttp-client", "asyncio", "grpc", "logging", "sqlite3", "threading", "urllib3"]


def install(target: Path, *arguments: str) -> None:
    """Install the packages into a directory. The arguments are passed to `uv pip install`."""
    packages = ["distro", *(f"instrumentation-{library}" for library in _LIBRARIES)]
    pinned = [f"opentelemetry-{package}=={_VERSION}" for package in packages]
    uv = Path(sys.executable).with_name("uv")
    command = [uv, "pip", "install", "--quiet", f"--python={sys.executable}", f"--target={target}"]
    subprocess.run([*command, *pinned, *arguments], check=True)


if __name__ == "__main__":
    # The exporter brings its own protobuf, requests and urllib3, which shadow those of the image.
    install(
        FOR_CLUSTER,
        f"--python-version={settings.PYTHON_VERSION}",
        f"opentelemetry-instrumentation-botocore=={_VERSION}",
        "opentelemetry-exporter-otlp-proto-http",
    )
