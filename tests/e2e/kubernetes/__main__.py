"""Provide a cluster and run the tests in stages. Arguments are passed to pytest.

Tests that need the chart's operator cannot run at the same time as tests that need it stopped.
"""

import signal
import subprocess
import sys
import time

from pytest import ExitCode  # noqa: PT013

from tests.e2e.kubernetes import release
from tests.e2e.kubernetes.argocd import servers
from tests.support import postgres, thorough
from tools.cluster import chart, images, laptop, lifecycle
from tools.cluster.commands import CommandError, progress

# These tests spend most of their time waiting, so four processes help even on two cores. Exclusive
# tests run first, so that they do not see the namespaces that the other stages are still deleting.
STAGES = {
    "not deployed and exclusive": [],
    "deployed and exclusive": [],
    "deployed and not exclusive and not argocd": [
        "--numprocesses=4",
        "--dist=loadfile",
        "--no-loadscope-reorder",
    ],
    "argocd": [],
    "not deployed and not exclusive": ["--numprocesses=4", "--dist=worksteal"],
}
PYTEST = [sys.executable, "-m", "pytest", "--durations=5"]


def run_stage(markers, flags):
    """Run the tests with these markers, and print a line that the summary of `.ci/run` repeats."""
    progress(f"Running the tests that are {markers}")
    report = f"--junitxml=build/junit/e2e-cluster-{markers.replace(' ', '-')}.xml"
    start = time.monotonic()
    code = subprocess.call([*PYTEST, report, "-m", markers, *flags])
    print(f"Stage took {time.monotonic() - start:.0f} s: {markers}", flush=True)
    return code


def main(args):
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # Clean up as for Ctrl-C.
    codes = {}
    with lifecycle.locked() as engine:
        # Download first, because the cluster's network may have no external route.
        release.build_images(engine)
        servers.install()
        laptop.install_busybox()
        if thorough.IS_ENABLED:
            images.build_postgres(engine)
            postgres.find_binaries()
    with lifecycle.running():
        for markers, flags in STAGES.items():
            codes[markers] = run_stage(markers, [*flags, *args])
        chart.start_operator()
    if failed := [
        stage
        for stage, code in codes.items()
        if code not in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED)
    ]:
        raise CommandError(f"these stages failed: {', '.join(failed)}")
    if ExitCode.OK not in codes.values():
        raise CommandError("no tests were selected")
    progress("All stages passed")


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except CommandError as error:
        sys.exit(f"error: {error}")
