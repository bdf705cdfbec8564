"""Unpacks Debian packages without installing them, so that no service is enabled or started."""

import subprocess
import tempfile
from pathlib import Path


def unpack(package: str, prefix: Path) -> None:
    prefix.mkdir(parents=True, exist_ok=True)
    download = ["apt-get", "download", "-qq", package]
    with tempfile.TemporaryDirectory() as directory:
        if subprocess.run(download, cwd=directory).returncode:
            subprocess.run(["apt-get", "update", "-qq"], check=True)
            subprocess.run(download, cwd=directory, check=True)
        subprocess.run(
            ["dpkg-deb", "--extract", *Path(directory).glob("*.deb"), prefix], check=True
        )
