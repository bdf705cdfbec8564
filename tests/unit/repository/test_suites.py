"""How make lists its targets, and how CI and `make e2e` run them."""

import os
import re
import shutil
import subprocess

from tests.support import prerequisites
from tests.unit.repository.tree import ROOT

MAKEFILE = """
tests:
\t@echo "FAILED tests/test_a.py::test_one - assert 1 == 2"; echo "ERROR    anvilmq:worker.py:1 a log line"; exit 1
build:
\t@exit 1
last:
\t@touch ran
"""
CI_MAKEFILE = """
list-E2E_ALONE list-E2E_HOST:
\t@echo host
list-E2E_CONTAINERS:
\t@echo cluster
setup lint test test-slow e2e-docs e2e-processes host:
\t@true
cluster:
\t@sleep 1; exit 1
"""


def make(target):
    environment = os.environ | {"MAKEFLAGS": ""}
    return subprocess.check_output(["make", "-s", target], cwd=ROOT, env=environment, text=True)


def listed_suites():
    return [
        name
        for group in ("ALONE", "HOST", "CONTAINERS")
        for name in make(f"list-E2E_{group}").split()
    ]


def test_suites_continue_after_a_failure_and_end_with_the_failed_tests(tmp_path):
    (tmp_path / "Makefile").write_text(MAKEFILE)
    script = f"set -euo pipefail; source '{ROOT}/tools/run-suites.sh'; stages tests & wait $!; stages build last"
    result = subprocess.run(["bash", "-c", script], cwd=tmp_path, capture_output=True, text=True)
    assert (result.returncode, (tmp_path / "ran").exists()) == (1, True)
    assert result.stdout.splitlines()[-3:] == [
        "Failures:",
        "tests: FAILED tests/test_a.py::test_one - assert 1 == 2",
        "build: see its output above",
    ]


def test_ci_waits_for_the_container_suites_and_reports_their_failure(tmp_path):
    for name in (".ci/run", "tools/run-suites.sh"):
        (tmp_path / name).parent.mkdir()
        shutil.copy(ROOT / name, tmp_path / name)
    (tmp_path / "Makefile").write_text(CI_MAKEFILE)
    (tmp_path / "micromamba").symlink_to(shutil.which("true"))
    environment = os.environ | {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "MAKEFLAGS": "--no-print-directory",
    }
    result = subprocess.run(
        ["bash", ".ci/run"], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert (result.returncode, result.stdout.splitlines()[-1]) == (
        1,
        "cluster: see its output above",
    )


def test_help_fits_on_one_screen_and_each_target_is_in_one_list():
    screen = make("help").splitlines()
    assert len(screen) < 24
    assert max(map(len, screen)) <= 80
    listed = re.findall(r"(?m)^  (\S+)", make("help") + make("suites"))
    source = (ROOT / "Makefile").read_text() + (ROOT / "tools/suites.mk").read_text()
    assert sorted(listed) == sorted(re.findall(r"(?m)^([a-z0-9-]+):.*## ", source))


def test_failover_suite_cannot_run_without_root(monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(prerequisites.cluster, "check", lambda: None)
    required = prerequisites.requirements()
    assert ("root", False) in required["e2e-failover"]
    assert set(required) <= set(listed_suites())


def test_each_suite_is_in_only_one_list():
    suites = listed_suites()
    assert sorted(suites) == sorted(set(suites))
