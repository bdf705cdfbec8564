"""The unit tests pass beside four busy processes, with their date set years ahead."""

import contextlib
import subprocess
import sys
from pathlib import Path

import pytest

from tests.e2e.platforms import source_archive
from tests.support import git_history

pytestmark = pytest.mark.timeout(source_archive.TIMEOUT_S)

BUSY_PROCESSES = 4
RUNNER_TESTS = "ARGS=tests/e2e/processes/operator_"


@pytest.fixture
def _busy_machine():
    with contextlib.ExitStack() as stack:
        for _ in range(BUSY_PROCESSES):
            process = stack.enter_context(
                subprocess.Popen([sys.executable, "-c", "while True: pass"])
            )
            stack.callback(process.kill)
        yield


@pytest.fixture(scope="module")
def future(tmp_path_factory):
    """Return the settings that move the wall clock five years ahead."""
    library = tmp_path_factory.mktemp("clock") / "future_clock.so"
    source = Path(__file__).with_name("future_clock.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-O2", "-o", library, source, "-ldl"], check=True)
    return {"LD_PRELOAD": str(library)}


def year(environment):
    return int(subprocess.check_output(["date", "+%Y"], env=environment))


def install(source, version):
    """Install the source, and return its environment. Downloads need the real date, at which
    certificates are valid.
    """
    environment = source_archive.environment(Path.home())
    source_archive.make(
        source, "setup", f"PYTHON={source_archive.python(version)}", env=environment
    )
    return environment


@pytest.mark.usefixtures("_busy_machine")
@pytest.mark.parametrize("version", ["3.14", "3.15"])
def test_make_test_passes(version, future, tmp_path):
    source = source_archive.extract(tmp_path)
    environment = install(source, version)
    assert year(environment | future) >= year(environment) + 4
    source_archive.make(source, "test", env=environment | future)


@pytest.mark.usefixtures("_busy_machine")
def test_slow_unit_tests_and_those_of_the_runner_pass(future, tmp_path):
    # Some of these tests run earlier releases, so they need a clone.
    source = tmp_path / "anvil mq"
    git_history.git("clone", "--quiet", git_history.ROOT, source)
    environment = install(source, "3.14")
    source_archive.make(source, "test-slow", env=environment | future)
    source_archive.make(source, "e2e-processes", RUNNER_TESTS, env=environment | future)
