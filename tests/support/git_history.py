"""Reads earlier releases from the Git history, which a source archive and a shallow clone lack."""

import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PREVIOUS_RELEASE = "be94e854"
PREVIOUS_VERSION = "0.11.0"


def git(*arguments):
    """Return the output of a Git command that reads an earlier release."""
    result = subprocess.run(["git", *arguments], cwd=ROOT, capture_output=True)
    if result.returncode:
        raise RuntimeError(
            f"this test runs an earlier release, and needs the whole Git history ({result.stderr.decode().strip()}); "
            "clone the repository, or run `git fetch --unshallow` in a shallow clone"
        )
    return result.stdout


def extract(commit, directory, *paths):
    """Write a release's files to a directory. Without paths, write all of them."""
    subprocess.run(["tar", "-xC", directory], input=git("archive", commit, *paths), check=True)
