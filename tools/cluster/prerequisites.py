"""Check that this machine can run the cluster. This needs only the standard library, so it can
precede installation.
"""

import os
import shutil
import sys
from typing import Final

from tools.cluster import packages, settings
from tools.cluster.commands import CommandError, run

_ENGINE_TIMEOUT_S: Final = 60
_USE_ANOTHER_ENGINE: Final = "install Docker or Podman, and unset CLUSTER_ENGINE"


def check(*, needs_clients: bool = True) -> None:
    """Raise CommandError, listing every missing prerequisite with its remedy."""
    name = settings.engine_name()
    problems = _offline_problems() if name == "offline" else _engine_problems(engine_program(name))
    problems += _client_problems() if needs_clients and name != "offline" else []
    if problems:
        raise CommandError(
            "this machine cannot run the cluster yet:"
            + "".join(f"\n  - {text}" for text in problems)
        )


def engine_program(name: str) -> str:
    """Return "podman" if the `docker` command is really Podman, whose flags differ. Otherwise
    return the name.
    """
    if name != "docker" or not shutil.which("podman"):
        return name
    try:
        # The output names both the client and the server, so this also finds Docker's client on
        # Podman's socket.
        return (
            "podman"
            if "podman" in run("docker", "version", timeout=_ENGINE_TIMEOUT_S).lower()
            else name
        )
    except CommandError:
        return name


def _engine_problems(program: str) -> list[str]:
    if not shutil.which(program):
        return [f"{program} is not installed; install Docker or Podman"]
    try:
        run(program, "info", timeout=_ENGINE_TIMEOUT_S)
    except CommandError:
        return [
            f"{program} is not running, or you may not use it; start it, then check it with `{program} info`"
        ]
    return []


def _client_problems() -> list[str]:
    try:
        packages.require_clients()
    except CommandError as error:
        return [str(error)]
    return []


def _offline_problems() -> list[str]:
    requirements = {
        f"root; {_USE_ANOTHER_ENGINE}": os.geteuid() == 0,
        f"apt-get; {_USE_ANOTHER_ENGINE}": shutil.which("apt-get"),
        f"cgroup v1; {_USE_ANOTHER_ENGINE}": not settings.CGROUP_V2.exists(),
        "micromamba, mamba or conda; install one of them": packages.conda(),
    }
    return [
        f"the offline engine requires {text}" for text, is_met in requirements.items() if not is_met
    ]


if __name__ == "__main__":
    try:
        check()
    except CommandError as error:
        sys.exit(f"error: {error}")
