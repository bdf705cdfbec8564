"""Install Argo CD and Redis, provide a cluster and run the tests. Arguments are passed to pytest."""

import signal
import subprocess
import sys

from tests.e2e.argocd import servers
from tools.cluster import lifecycle
from tools.cluster.commands import CommandError

PYTEST = [sys.executable, "-m", "pytest", "--override-ini=testpaths=tests/e2e/argocd"]

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as for Ctrl-C.
    try:
        servers.install()  # Download first, because the cluster's network may have no external route.
        with lifecycle.running():
            sys.exit(subprocess.call([*PYTEST, *sys.argv[1:]]))
    except CommandError as error:
        sys.exit(f"error: {error}")
