"""Installs the programs and packages for the comparison under build/."""

import functools
import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tools.cluster import packages

_SOURCE = Path(__file__).resolve().parent
_ROOT = _SOURCE.parents[1]
BUILD = _ROOT / "build/peers"
_PYTHON_PEERS = {"celery": "5.7.0", "dramatiq": "2.2.1"}
_used_servers: set[str] = set()


@functools.cache
def node_script() -> Path:
    """Install the Node.js peers, and return the benchmark client."""
    BUILD.mkdir(parents=True, exist_ok=True)
    shutil.copy(_SOURCE / "package.json", BUILD)
    _npm(BUILD, "install", "--ignore-scripts")
    return Path(shutil.copy(_SOURCE / "client.mjs", BUILD))


@functools.cache
def node_client(checkout: Path = _ROOT) -> Path:
    """Build a checkout's Node.js client, and return a benchmark client that uses it."""
    source = checkout / "clients/node"
    _npm(source, "ci", "--ignore-scripts")
    _npm(source, "run", "build")
    directory = node_script().parent if checkout == _ROOT else BUILD / "baseline"
    directory.mkdir(parents=True, exist_ok=True)
    _npm(directory, "install", "--ignore-scripts", "--no-save", "--prefix=.", str(source))
    return Path(shutil.copy(_SOURCE / "client.mjs", directory))


def redis_library(name: str) -> Path:
    return python_packages(name, f"{name}[redis]=={_PYTHON_PEERS[name]}", "hiredis")


@functools.cache
def python_packages(name: str, *requirements: str) -> Path:
    """Install a peer's Python packages and return the directory to add to the import path."""
    target, uv = BUILD / name, _ROOT / ".venv/bin/uv"
    subprocess.run(
        [uv, "pip", "install", "-q", "-p", sys.executable, "--target", target, *requirements],
        check=True,
    )
    return target


def server(program: str) -> str:
    """Return the path of a server, installing the conda-forge package of the same name if
    necessary.
    """
    if not (path := shutil.which(program)):
        if not shutil.which("micromamba"):
            sys.exit(f"error: the comparison needs {program}; put it or micromamba on PATH")
        packages.install_from_conda(BUILD / program, program)
        path = str(BUILD / program / "bin" / program)
    _used_servers.add(path)
    return path


def versions(*names: str) -> str:
    """Describe the named packages or else all of the peers' packages, and the servers that this run
    has used.
    """
    found = (
        json.loads(node_script().with_name("package.json").read_text())["dependencies"]
        | _PYTHON_PEERS
    )
    found = {name: found[name] for name in names or found}
    for program in ("node", *sorted(_used_servers)):
        output = subprocess.check_output([program, "--version"], text=True)
        found[Path(program).name] = re.findall(r"\d+\.\d+\.\d+", output)[0]
    return ", ".join(f"{name} {version}" for name, version in found.items())


def _npm(directory: Path, *arguments: str) -> None:
    if not shutil.which("npm"):
        sys.exit("error: the comparison needs npm; install Node.js 26 or newer")
    command = ["npm", *arguments, "--loglevel=error", "--no-audit", "--no-fund"]
    subprocess.run(command, cwd=directory, stdout=subprocess.DEVNULL, check=True)
