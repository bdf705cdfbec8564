"""Prepare the build contexts for the Dockerfiles in images/, so that builds download nothing but the base image."""

import hashlib
import re
import shutil
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from tools.cluster import settings
from tools.cluster.commands import CommandError, progress, run

EXTRAS: Final = {"operator": ["operator"], "broker": ["broker", "postgres", "s3"], "worker": []}
"""The package extras that each image installs."""
ARCHITECTURES: Final = {"amd64": "x86_64", "x86_64": "x86_64", "arm64": "aarch64", "aarch64": "aarch64"}
"""Maps the CPU architecture names that Docker, macOS and Linux use to the names in wheel tags."""

DIRECTORY: Final = settings.ROOT / "build" / "images"
_PYTHON: Final = "3.13"
"""The Python version of both base images, python:3.13-slim and Debian 13."""
_PIP: Final = "pip==26.2 --hash=sha256:931c303696af6fa3417112103b1cad26890e5a07eccb5b99783700e33f2b8aad"
_UV: Final = Path(sys.executable).with_name("uv")
_LOCK_ENTRY: Final = re.compile(r"^([\w.-]+==\S+)[^\n]*\\\n((?: +--hash=\S+[^\n]*\n)+)", re.MULTILINE)


def prepare(images: Iterable[str], architecture: str) -> dict[str, Path]:
    """Create a context for each image, with locked dependencies in deps/ and the project's wheel in app/."""
    contexts = {image: DIRECTORY / image for image in images}
    machine = ARCHITECTURES[architecture]
    with tempfile.TemporaryDirectory() as app:
        run(sys.executable, "-m", "hatchling", "build", "--target=wheel", "--directory", app)
        Path(app).chmod(0o755)
        for image, context in contexts.items():
            shutil.rmtree(context, ignore_errors=True)
            shutil.copytree(_cached_wheels(image, machine), context / "deps")
            shutil.copytree(app, context / "app")
    return contexts


def locked_hashes(lock: str) -> dict[str, str]:
    """Map each `name==version` in a lock file to its `--hash` lines."""
    return dict(_LOCK_ENTRY.findall(lock))


def add_hashes(resolved: str, lock: str) -> str:
    """Add the hashes from the lock file to resolved requirements, and remove their environment markers."""
    hashes = locked_hashes(lock)
    pins = [line.partition(";")[0].strip() for line in resolved.splitlines() if "==" in line]
    if missing := [pin for pin in pins if pin not in hashes]:
        raise CommandError(f"requirements.lock does not contain {', '.join(missing)}; run `make lock`")
    return "".join(f"{pin} \\\n{hashes[pin]}" for pin in pins)


def _cached_wheels(image: str, machine: str) -> Path:
    flags = ["--constraints=requirements.lock", "--no-header", "--no-annotate", f"--python-version={_PYTHON}"]
    flags += [f"--python-platform={machine}-unknown-linux-gnu", *(f"--extra={extra}" for extra in EXTRAS[image])]
    resolved = run(_UV, "pip", "compile", "pyproject.toml", *flags)
    requirements = add_hashes(resolved, (settings.ROOT / "requirements.lock").read_text())
    key = hashlib.sha256(f"{requirements} {_PIP} {_PYTHON} {machine}".encode()).hexdigest()[:12]
    wheels = settings.CACHE / "wheels" / key
    if not wheels.exists():
        progress(f"Downloading wheels for the {image} image")
        wheels.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=wheels.parent) as scratch:
            _download(requirements, machine, Path(scratch)).rename(wheels)
    return wheels


def _download(requirements: str, machine: str, scratch: Path) -> Path:
    wheels, pip = scratch / "wheels", scratch / "pip"
    wheels.mkdir()
    (wheels / "requirements.txt").write_text(requirements)
    (scratch / "pip.txt").write_text(_PIP)
    run(_UV, "pip", "install", "--target", pip, "--require-hashes", "-r", scratch / "pip.txt")
    platforms = ["manylinux2014", *(f"manylinux_2_{minor}" for minor in range(17, 35))]
    flags = ["--no-deps", "--require-hashes", "--only-binary=:all:", f"--python-version={_PYTHON}", f"--dest={wheels}"]
    flags += [f"--platform={platform}_{machine}" for platform in platforms]
    flags += [f"--requirement={wheels}/requirements.txt", f"--requirement={scratch}/pip.txt"]
    run("env", f"PYTHONPATH={pip}", sys.executable, "-m", "pip", "download", *flags)
    return wheels
