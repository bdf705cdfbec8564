"""Print those of the given make targets that this machine can run, and say on standard error what
the others lack.
"""

import os
import shutil
import sys

from tests.support import chromium, nginx
from tools.cluster import packages
from tools.cluster import prerequisites as cluster
from tools.cluster.commands import CommandError


def _program(name):
    return name, shutil.which(name)


def _engine():
    try:
        cluster.check()
    except CommandError as error:
        return f"a container engine ({str(error).splitlines()[1].removeprefix('  - ')})", False
    return "a container engine", True


def requirements():
    """Map each suite to its requirements, and whether each is met or the suite can install it."""
    is_root, has_apt, has_conda = os.geteuid() == 0, shutil.which("apt-get"), packages.conda()

    def from_conda(name):
        return f"{name} or micromamba", shutil.which(name) or has_conda

    def unpacked_from_debian(name):
        return name, shutil.which(name) or has_apt

    def installed_from_debian(name, path):
        return name, path or (is_root and has_apt)

    engine, postgres, redis = _engine(), from_conda("postgres"), from_conda("redis-server")
    return {
        "workflows": [("micromamba", has_conda)],
        "e2e-celery": [redis],
        "e2e-node": [_program("npm"), redis],
        "e2e-dashboard": [
            _program("npm"),
            installed_from_debian("Chromium", chromium.find_binary()),
            installed_from_debian("nginx", nginx.find_binary()),
        ],
        "e2e-disk": [_program("cc")],
        "e2e-postgres": [postgres, unpacked_from_debian("pgbouncer")],
        "e2e-failover": [
            ("root", is_root),
            _program("unshare"),
            installed_from_debian("iproute2", shutil.which("ip")),
            installed_from_debian("nginx", nginx.find_binary()),
            postgres,
        ],
        "e2e-s3": [from_conda("weed")],
        "e2e-campaign": [("micromamba", has_conda)],
        "e2e-monitoring": [unpacked_from_debian("prometheus"), from_conda("helm")],
        "e2e-images": [engine, unpacked_from_debian("docker-registry")],
        "e2e-local": [engine],
        "e2e-cluster": [engine, ("micromamba", has_conda)],
    }


if __name__ == "__main__":
    required = requirements()
    for target in sys.argv[1:]:
        if missing := [name for name, is_met in required.get(target, ()) if not is_met]:
            print(f"Cannot run {target}, which needs {' and '.join(missing)}.", file=sys.stderr)
        else:
            print(target)
