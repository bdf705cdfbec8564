"""Observe and block runs of the example FlowTemplate on a worker that uses
pods/logging_handlers.py.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from tools.cluster import examples
from tools.cluster.kubectl import Kubectl

CODE: Final = Path(__file__).with_name("pods") / "logging_handlers.py"
BLOCK_FILE: Final = "/tmp/held"


def completed_jobs(kubectl: Kubectl, text: str) -> list[str]:
    """Return the worker's log entries for completed jobs that contain the text, sorted."""
    log = kubectl("logs", examples.WORKER, "--tail=-1").splitlines()
    return sorted(
        line.removeprefix("completed ")
        for line in log
        if line.startswith("completed ") and text in line
    )


def wait_for_progress(kubectl: Kubectl, run: str, progress: str) -> None:
    kubectl.wait(f"--for=jsonpath={{.status.progress}}={progress}", run)


@contextmanager
def blocked_thumbnails(kubectl: Kubectl) -> Iterator[None]:
    """Prevent thumbnail jobs from finishing until the block exits."""
    kubectl("exec", examples.WORKER, "--", "touch", BLOCK_FILE)
    try:
        yield
    finally:
        kubectl("exec", examples.WORKER, "--", "rm", BLOCK_FILE)
