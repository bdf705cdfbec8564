"""How `make thorough` runs its parts, and which runs include the tests marked `thorough`."""

import os
import re
import signal
import subprocess
import sys

import pytest

from tests.support import shards
from tests.support.waiting import wait_until
from tests.unit.repository.tree import ROOT
from tools import thorough

INTERRUPTED_PARTS = """
import subprocess
import sys
from pathlib import Path
from tools.thorough import Part, run_parts

class Popen(subprocess.Popen):
    def wait(self, timeout=None):
        if slow in self.args:
            Path(sys.argv[1], "waiting").touch()
        return super().wait(timeout)

subprocess.Popen = Popen
slow = f"trap 'sleep 0.5; touch {sys.argv[1]}/cleaned; exit 1' INT; touch {sys.argv[1]}/started; while :; do sleep 0.1; done"
parts = {"first": Part("", ["false"]), "slow": Part("", [slow, "echo too far"]), "last": Part("", ["echo too far"])}
sys.exit(0 if run_parts(parts, Path(sys.argv[1]), Path(sys.argv[1], "results.json")) else 1)
"""
FAKE_MAKE = """#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
    "cluster ARGS=run true") test -e cluster ;;
    "cluster ARGS=down") rm cluster && echo delete >>calls ;;
    cluster) touch cluster && echo create >>calls ;;
    *) echo "$*" >>calls ;;
esac
"""
MARKED_TESTS = """
import pytest

def test_quick(): ...

@pytest.mark.thorough
def test_long(): ...
"""


def git(checkout, *arguments):
    identity = ["-c", "user.name=test", "-c", "user.email=test@example.com"]
    command = ["git", *identity, "-c", "commit.gpgsign=false", *arguments]
    return subprocess.check_output(command, cwd=checkout, text=True).strip()


@pytest.fixture
def checkout(tmp_path):
    directory = tmp_path / "checkout"
    git(tmp_path, "init", "--quiet", directory)
    git(directory, "commit", "--allow-empty", "--message=First")
    return directory


@pytest.fixture
def results(tmp_path):
    return tmp_path / "build" / "results.json"


def unfinished(parts, checkout, results):
    commit = thorough.current_commit(checkout)
    return thorough.unfinished(parts, thorough.read_results(results), commit)


def test_parts_continue_after_a_failure_and_name_the_failed_command(tmp_path, checkout, results):
    parts = {
        "first": thorough.Part("", ["exit 3", f"touch '{tmp_path}/ran'"], needs=["root"]),
        "second": thorough.Part("", ['test "$ANVILMQ_TEST_THOROUGH" = 1']),
    }
    assert not thorough.run_parts(parts, checkout, results)
    assert (tmp_path / "ran").exists()
    parts["third"] = thorough.Part("", ["true"])
    table = thorough.format_results(parts, thorough.read_results(results))
    commit = git(checkout, "rev-parse", "HEAD")[:8]
    assert [re.sub(r" +(\d+ s *)?", " ", line).strip() for line in table] == [
        f"first {commit} FAILED",
        "exit 3",
        "This part needs: root.",
        f"second {commit} passed",
        "third not run",
        "total",
    ]


def test_run_resumes_with_the_parts_that_have_not_passed_on_this_commit(checkout, results):
    parts = {"passes": thorough.Part("", ["true"]), "fails": thorough.Part("", ["false"])}
    for name, part in parts.items():
        thorough.run_parts({name: part}, checkout, results)
    parts["new"] = thorough.Part("", ["true"])
    assert unfinished(parts, checkout, results) == ["fails", "new"]
    git(checkout, "commit", "--allow-empty", "--message=Second")
    assert unfinished(parts, checkout, results) == ["passes", "fails", "new"]


def test_result_for_edited_code_never_skips_a_part(checkout, results):
    parts = {"edits": thorough.Part("", [f"touch '{checkout}/edit'"])}
    assert thorough.run_parts(parts, checkout, results)
    assert unfinished(parts, checkout, results) == ["edits"]
    (checkout / "edit").unlink()
    assert unfinished(parts, checkout, results) == ["edits"]


@pytest.fixture
def calls_of_make(tmp_path, monkeypatch):
    """Replace make with a program that logs its arguments, and whose cluster is a file."""
    program = tmp_path / "make"
    program.write_text(FAKE_MAKE)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    return lambda: (tmp_path / "calls").read_text().splitlines()


def test_consecutive_parts_share_a_cluster_until_one_fails(calls_of_make, checkout, results):
    parts = {
        "first": thorough.Part("", ["make first"], shares_cluster=True),
        "fails": thorough.Part("", ["make fails && false"], shares_cluster=True),
        "third": thorough.Part("", ["make third"], shares_cluster=True),
        "other": thorough.Part("", ["make other"]),
        "last": thorough.Part("", ["make last"], shares_cluster=True),
    }
    thorough.run_parts(parts, checkout, results)
    assert calls_of_make() == [
        *("create", "first", "fails", "delete"),
        *("create", "third", "delete"),
        "other",
        *("create", "last", "delete"),
    ]


def test_cluster_that_was_already_running_is_kept(calls_of_make, tmp_path, checkout, results):
    (tmp_path / "cluster").touch()
    parts = {"fails": thorough.Part("", ["make fails && false"], shares_cluster=True)}
    thorough.run_parts(parts, checkout, results)
    assert calls_of_make() == ["fails"]


def test_shards_cover_each_seed_once():
    assert shards.split(range(10, 15), 2) == [range(10, 12), range(12, 15)]
    assert shards.split(range(10, 11), 4) == [range(10, 11)]


def test_shards_fail_if_one_of_them_fails(tmp_path):
    (tmp_path / "seeded.py").write_text("import sys; sys.exit('--first=7' in sys.argv)")
    command = [sys.executable, "-m", "tests.support.shards", "seeded", "--seeds=4"]
    environment = os.environ | {"PYTHONPATH": f"{ROOT}{os.pathsep}{tmp_path}"}
    assert subprocess.call([*command, "--first=7"], env=environment) == 1
    assert subprocess.call([*command, "--first=8"], env=environment) == 0


def test_ctrl_c_lets_the_command_clean_up_and_keeps_earlier_results(tmp_path):
    command = [sys.executable, "-c", INTERRUPTED_PARTS, tmp_path]
    environment = os.environ | {"PYTHONSAFEPATH": ""}
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, process_group=0
    ) as run:
        try:
            wait_until((tmp_path / "started").exists)
            # On a busy machine, the command can start before the tool has begun to wait for it.
            wait_until((tmp_path / "waiting").exists)
        finally:
            os.killpg(run.pid, signal.SIGINT)
        assert run.wait() == 1
        assert (tmp_path / "cleaned").exists()
        output = run.stdout.read()
    assert "too far" not in output
    assert output.splitlines()[-1] == 'To run the remaining parts: make thorough PART="slow last"'
    assert list(thorough.read_results(tmp_path / "results.json")) == ["first"]


@pytest.mark.parametrize(
    ("variable", "message"),
    [("PART=", "PART is empty"), ("ARGS=soak", "make thorough does not take ARGS")],
)
def test_mistaken_selection_is_rejected_instead_of_running_every_part(variable, message):
    environment = os.environ | {"MAKEFLAGS": "", "ARGS": ""}
    command = ["make", "--dry-run", "thorough", variable]
    result = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True)
    assert result.returncode == 2
    assert message in result.stderr


@pytest.mark.parametrize(
    ("mode", "arguments", "expected"),
    [
        ("0", ["-o", "testpaths=test_marked.py"], ["test_quick"]),
        ("0", ["test_marked.py"], ["test_quick", "test_long"]),
        ("only", ["test_marked.py"], ["test_long"]),
    ],
    ids=["listed by a suite", "named on the command line", "without the tests of CI"],
)
def test_mode_and_command_line_select_the_marked_test(mode, arguments, expected, tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = thorough\n")
    (tmp_path / "test_marked.py").write_text(MARKED_TESTS)
    settings = {
        "ANVILMQ_TEST_THOROUGH": mode,
        "PYTHONPATH": str(ROOT),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-p",
        "pytest_timeout",
        "-p",
        "tests.conftest",
        "--collect-only",
        "-q",
    ]
    output = subprocess.check_output(
        [*command, *arguments], cwd=tmp_path, env=os.environ | settings, text=True
    )
    assert re.findall(r"::(\w+)", output) == expected
