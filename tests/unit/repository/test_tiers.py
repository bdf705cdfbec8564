"""Every test runs in `make test`, in CI, or in a part of `make thorough`."""

import re
import shlex
import subprocess
from typing import NamedTuple

import pytest

from tests.unit.repository import tree
from tests.unit.repository.tree import ROOT
from tools import thorough

MAKE_COMMAND = re.compile(r'(\w+=("[^"]*"|\S+) )*make ')
RUN_BY_BEHAVIOUR_SUITE = {"tests/compatibility/programs_b93a2b5.py"}


class Selection(NamedTuple):
    """The files and directories that one run of pytest collects."""

    paths: list[str]
    ignored: list[str]
    runs_thorough_tests: bool

    def includes(self, file):
        def is_under(paths):
            return any((ROOT / file).is_relative_to(ROOT / path) for path in paths)

        return is_under(self.paths) and not is_under(self.ignored)


def expand(command):
    """Return the shell commands that a command runs, without running them."""
    if not MAKE_COMMAND.match(command):
        return [command]
    environment = thorough.environment() | {"MAKEFLAGS": "--dry-run --no-print-directory"}
    output = subprocess.check_output(["bash", "-c", command], cwd=ROOT, env=environment, text=True)
    return output.replace("\\\n", " ").splitlines()


def selections(command, *, runs_thorough_tests):
    for line in expand(command):
        if "pytest" not in line and "testpaths=" not in line:
            continue
        words = shlex.split(line)
        named = [word.partition("::")[0] for word in words if word.startswith("tests/")]
        defaults = [word.removeprefix("testpaths=") for word in words if word.startswith("testpaths=")]
        ignored = [word.removeprefix("--ignore=") for word in words if word.startswith("--ignore=")]
        yield Selection(named or " ".join(defaults).split(), ignored, runs_thorough_tests)


def ci_targets():
    script = (ROOT / ".ci/run").read_text()
    targets = re.findall(r"(?m)^ *stage ([a-z0-9-]+)", script)
    for name in re.findall(r"(?m)^ *run_list (\w+)", script):
        targets += shlex.split(expand(f"make list-{name}")[0])[1:]
    return targets


@pytest.fixture(scope="module")
def tiers():
    runs = list(selections(f"make {' '.join(ci_targets())}", runs_thorough_tests=False))
    for part in thorough.read_parts().values():
        for command in part.run:
            runs += selections(command, runs_thorough_tests="ANVILMQ_TEST_THOROUGH=0" not in command)
    return runs


def is_in_a_tier(file, source, tiers):
    is_marked = "pytest.mark.thorough" in source
    return any(run.includes(file) and (run.runs_thorough_tests or not is_marked) for run in tiers)


def test_every_test_file_is_in_a_tier(tiers):
    sources = {
        str(path.relative_to(ROOT)): path.read_text(encoding="utf-8") for path in ROOT.glob("tests/**/test_*.py")
    }
    omitted = [file for file, source in sources.items() if not is_in_a_tier(file, source, tiers)]
    assert omitted == [], "remedy: add these files to a part in tests/thorough.yaml"


@pytest.mark.parametrize(
    ("file", "source", "expected"),
    [
        ("tests/unit/sdk/test_new.py", "", True),
        ("tests/e2e/kubernetes/new/test_new.py", "", True),
        ("tests/e2e/kubernetes/new/test_new.py", "@pytest.mark.thorough", False),
        ("tests/e2e/kubernetes/argocd/test_new.py", "@pytest.mark.thorough", True),
        ("tests/e2e/platforms/test_new.py", "", False),
    ],
)
def test_new_file_is_in_a_tier_only_if_a_command_would_run_its_tests(tiers, file, source, expected):
    assert is_in_a_tier(file, source, tiers) == expected


def test_every_test_is_in_a_file_that_pytest_collects():
    others = [path for path in tree.python_files("tests") if not path.name.startswith("test_")]
    with_tests = [path for path in others if re.search(r"(?m)^(async )?def test_", path.read_text(encoding="utf-8"))]
    assert set(tree.relative(with_tests)) == RUN_BY_BEHAVIOUR_SUITE


def test_every_path_that_a_tier_names_exists(tiers):
    paths = {path for run in tiers for path in (*run.paths, *run.ignored) if "{" not in path}
    assert sorted(path for path in paths if not (ROOT / path).exists()) == []


def test_parts_continue_after_a_failure_and_name_the_failed_command(tmp_path, capsys):
    parts = {
        "first": thorough.Part("", ["exit 3", f"touch '{tmp_path}/ran'"], needs=["root"]),
        "second": thorough.Part("", ['test "$ANVILMQ_TEST_THOROUGH" = 1']),
    }
    assert not thorough.run_parts(parts)
    assert (tmp_path / "ran").exists()
    summary = re.sub(r" +\d+ s ", "", capsys.readouterr().out).splitlines()[-4:]
    assert summary == ["first FAILED", "    exit 3", "    This part needs: root.", "second passed"]
