"""How `make thorough` runs its parts, and which runs include the tests with the `thorough`
marker.
"""

import os
import re
import signal
import subprocess
import sys

import pytest

from tests.support.waiting import wait_until
from tests.unit.repository.tree import ROOT
from tools import thorough

INTERRUPTED_PARTS = """
import sys
from tools.thorough import Part, run_parts

slow = f"trap 'sleep 0.5; touch {sys.argv[1]}/cleaned; exit 1' INT; touch {sys.argv[1]}/started; while :; do sleep 0.1; done"
parts = {"first": Part("", ["false"]), "slow": Part("", [slow, "echo too far"]), "last": Part("", ["echo too far"])}
sys.exit(0 if run_parts(parts) else 1)
"""
MARKED_TESTS = """
import pytest

def test_quick(): ...

@pytest.mark.thorough
def test_long(): ...
"""


def summary(output):
    return re.sub(r" +\d+ s ", "", output.rpartition("\n\n")[2]).splitlines()


def test_parts_continue_after_a_failure_and_name_the_failed_command(tmp_path, capsys):
    parts = {
        "first": thorough.Part("", ["exit 3", f"touch '{tmp_path}/ran'"], needs=["root"]),
        "second": thorough.Part("", ['test "$ANVILMQ_TEST_THOROUGH" = 1']),
    }
    assert not thorough.run_parts(parts)
    assert (tmp_path / "ran").exists()
    output = capsys.readouterr().out
    assert summary(output) == [
        "first FAILED",
        "    exit 3",
        "    This part needs: root.",
        "second passed",
    ]


def test_ctrl_c_lets_the_command_clean_up_and_prints_the_summary(tmp_path):
    command = [sys.executable, "-c", INTERRUPTED_PARTS, tmp_path]
    environment = os.environ | {"PYTHONSAFEPATH": ""}
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, text=True, process_group=0
    ) as run:
        try:
            wait_until((tmp_path / "started").exists)
        finally:
            os.killpg(run.pid, signal.SIGINT)
        assert run.wait() == 1
        assert (tmp_path / "cleaned").exists()
        output = run.stdout.read()
    assert "too far" not in output
    assert summary(output) == [
        "first FAILED",
        "    false",
        "slow INTERRUPTED",
        'To run the remaining parts: make thorough PART="slow last"',
    ]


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
    ("arguments", "expected"),
    [
        (["-o", "testpaths=test_marked.py"], ["test_quick"]),
        (["test_marked.py"], ["test_quick", "test_long"]),
    ],
    ids=["listed by a suite", "named on the command line"],
)
def test_marked_test_runs_only_if_the_command_line_names_its_file(arguments, expected, tmp_path):
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers = thorough\n")
    (tmp_path / "test_marked.py").write_text(MARKED_TESTS)
    settings = {
        "ANVILMQ_TEST_THOROUGH": "0",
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
