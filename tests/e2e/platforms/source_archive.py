"""Runs make in a copy of the last commit that has no Git history, as in a downloaded archive."""

import os
import subprocess
import tempfile
from pathlib import Path

from tests.support import git_history
from tools.cluster import packages

TIMEOUT_S = 3_000
_DOWNLOAD_SETTINGS = ("_proxy", "_index_url", "_index", "_cert", "_cert_file", "_ca_bundle")


def python(version):
    """Install Python from conda-forge where every user can read it, and return its path."""
    prefix = Path(tempfile.gettempdir(), f"anvilmq-python-{os.getuid()}", version)
    packages.install_from_conda(prefix, f"python={version}")
    return prefix / "bin" / "python"


def extract(directory):
    """Write the source to a directory whose name has a space, and return it."""
    source = directory / "anvil mq"
    source.mkdir()
    git_history.extract("HEAD", source)
    return source


def environment(home):
    """Return a new user's environment, which keeps only the settings that downloads need."""
    kept = {
        name: value
        for name, value in os.environ.items()
        if name.lower().endswith(_DOWNLOAD_SETTINGS)
    }
    return kept | {"HOME": str(home), "PATH": "/usr/local/bin:/usr/bin:/bin"}


def make(source, *arguments, **options):
    """Run make, whose output pytest shows after a failure."""
    subprocess.run(["make", *arguments], cwd=source, check=True, timeout=TIMEOUT_S, **options)
