"""Provide the newest Podman, as a service that an ordinary user runs. Its containers have no
network.
"""

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import network, packages, services, settings, unstable
from tools.cluster.commands import CommandError, progress

_CONTAINERS_CONF: Final = """
[containers]
netns = "none"
default_ulimits = []

[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
"""


@contextmanager
def engine() -> Iterator[dict[str, str]]:
    """Yield the environment for programs that use the engine. They must be started from this
    thread.
    """
    if os.geteuid() != 0:
        raise CommandError(
            "this needs root on Debian; to test your own rootless Podman, run `make e2e-local`"
        )
    packages.install_podman()
    unstable.unpack()
    with (
        tempfile.TemporaryDirectory(dir="/tmp") as name,
        network.temporary(f"anvilmq-rootless-{os.getpid()}"),
    ):
        home = Path(name)
        os.chown(home, unstable.USER_ID, unstable.USER_ID)
        (home / "containers.conf").write_text(_CONTAINERS_CONF)
        address = f"unix://{home}/podman.sock"
        service_environment = {
            "PATH": "/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": name,
            "XDG_RUNTIME_DIR": name,
            "CONTAINERS_CONF": f"{home}/containers.conf",
        }
        service = ("podman", "system", "service", "--time=0", address)
        command = unstable.command(*service, shared=home, user_id=unstable.USER_ID)
        environment = settings.environment() | {
            "CLUSTER_ENGINE": "podman",
            "CONTAINER_HOST": address,
            "DOCKER_HOST": address,
        }
        log = home / "podman.log"
        with services.running(*command, log=log, env=service_environment) as process:
            progress(
                f"Using rootless Podman {services.wait_for_version('podman', process, log, environment)}"
            )
            yield environment
