"""Every test runs in `make test`, in CI, or in a part of `make thorough`."""

import os
import re
import shlex
import subprocess
from typing import NamedTuple

import pytest

from tests.unit.repository import tree
from tests.unit.repository.tree import ROOT
from tools import thorough

MAKE_COMMAND = re.compile(r'(\w+=("[^"]*"|\S+) )*make ')


class Selection(NamedTuple):
    """The files and directories that one pytest run collects. A sample runs only some tests."""

    paths: list[str]
    ignored: list[str]
    runs_thorough_tests: bool
    runs_other_tests: bool
    is_sample: bool

    def includes(self, file):
        def is_under(paths):
            return any(f"{file}/".startswith(f"{path.rstrip('/')}/") for path in paths)

        return is_under(self.paths) and not is_under(self.ignored)


def expand(command, *, is_part=False):
    """Return the shell commands that a command runs, without running them."""
    if not MAKE_COMMAND.match(command):
        return [command]
    # The make that runs this test exports its own ARGS.
    environment = os.environ | {"MAKEFLAGS": "--dry-run --no-print-directory", "ARGS": ""}
    environment["ANVILMQ_TEST_THOROUGH"] = "1" if is_part else "0"
    result = subprocess.run(
        ["bash", "-c", command], cwd=ROOT, env=environment, capture_output=True, text=True
    )
    if result.returncode:
        pytest.fail(f"a tier cannot run `{command}`: {result.stderr}", pytrace=False)
    return result.stdout.replace("\\\n", " ").splitlines()


def selections(command, *, is_part=False):
    runs_thorough_tests = is_part and "ANVILMQ_TEST_THOROUGH=0" not in command
    for line in expand(command, is_part=is_part):
        if "pytest " not in line and "testpaths=" not in line:
            continue
        words = shlex.split(line)
        named = [word.partition("::")[0] for word in words if word.startswith("tests/")]
        defaults = [
            word.removeprefix("testpaths=") for word in words if word.startswith("testpaths=")
        ]
        ignored = [word.removeprefix("--ignore=") for word in words if word.startswith("--ignore=")]
        yield Selection(
            named or " ".join(defaults).split(),
            ignored,
            runs_thorough_tests,
            runs_other_tests="ANVILMQ_TEST_THOROUGH=only" not in command,
            is_sample="-k" in words,
        )


def ci_targets():
    script = (ROOT / ".ci/run").read_text()
    targets = re.findall(r"(?m)^ *stage ([a-z0-9-]+)", script)
    for name in re.findall(r"(?m)^ *run_list (\w+)", script):
        targets += shlex.split(expand(f"make list-{name}")[0])[1:]
    return targets


def part_commands():
    return [command for part in thorough.read_parts().values() for command in part.run]


def all_test_files():
    return sorted(str(path.relative_to(ROOT)) for path in ROOT.glob("tests/**/test_*.py"))


@pytest.fixture(scope="module")
def tiers():
    runs = list(selections(f"make {' '.join(ci_targets())}"))
    for command in part_commands():
        runs += selections(command, is_part=True)
    return runs


def is_in_a_tier(file, source, tiers):
    runs = [run for run in tiers if run.includes(file) and not run.is_sample]
    if "mark.thorough" in source and not any(run.runs_thorough_tests for run in runs):
        return False
    return any(run.runs_other_tests for run in runs)


def test_every_test_file_is_in_a_tier(tiers):
    sources = {file: (ROOT / file).read_text(encoding="utf-8") for file in all_test_files()}
    omitted = [file for file, source in sources.items() if not is_in_a_tier(file, source, tiers)]
    assert omitted == [], "remedy: add these files to a part in tests/thorough.yaml"


@pytest.mark.parametrize(
    ("file", "source", "expected"),
    [
        ("tests/unit/sdk/test_new.py", "", True),
        ("tests/e2e/kubernetes/new/test_new.py", "", True),
        ("tests/e2e/kubernetes/new/test_new.py", "@pytest.mark.thorough", False),
        ("tests/e2e/kubernetes/new/test_new.py", "@mark.thorough", False),
        ("tests/e2e/kubernetes/argocd/test_new.py", "@pytest.mark.thorough", True),
        ("tests/e2e/platforms/test_new.py", "", False),
    ],
)
def test_new_file_is_in_a_tier_only_if_a_command_would_run_its_tests(tiers, file, source, expected):
    assert is_in_a_tier(file, source, tiers) == expected


def test_sample_of_a_file_does_not_put_it_in_a_tier():
    runs = list(selections("pytest tests/e2e/new -k one", is_part=True))
    assert not is_in_a_tier("tests/e2e/new/test_new.py", "", runs)


def test_run_of_the_marked_tests_does_not_put_the_others_in_a_tier():
    runs = list(selections("ANVILMQ_TEST_THOROUGH=only pytest tests/e2e/new", is_part=True))
    assert not is_in_a_tier("tests/e2e/new/test_new.py", "@pytest.mark.thorough", runs)


def test_a_part_runs_every_random_test_that_it_enlarges(tiers):
    longer_runs = [run for run in tiers if run.runs_thorough_tests and run.runs_other_tests]
    enlarged = re.compile(r"= thorough\.size\(|\.kills import KILLS[,\n]")
    omitted = [
        file
        for file in all_test_files()
        if enlarged.search((ROOT / file).read_text(encoding="utf-8"))
        and not any(run.includes(file) for run in longer_runs)
    ]
    assert omitted == [], "remedy: name these files in the part `unit` or `processes`"


def test_check_ignores_the_arguments_of_the_make_that_runs_it(monkeypatch):
    monkeypatch.setenv("ARGS", "tests/unit/repository")
    assert [run.paths for run in selections("make unit")] == [["tests/unit"]]


def test_make_test_collects_no_end_to_end_test():
    (quick,) = selections("make test")
    collected = [
        file for file in all_test_files() if file.startswith("tests/e2e/") and quick.includes(file)
    ]
    assert collected == [], (
        "remedy: add the directory to SEPARATE_SUITES in the Makefile, and to a suite or a part"
    )


@pytest.mark.parametrize(
    ("setting", "is_sample"), [("", False), ("ANVILMQ_TEST_THOROUGH=0 ", True)]
)
def test_part_can_select_the_postgres_sample(setting, is_sample):
    (run,) = selections(f"{setting}make e2e-postgres", is_part=True)
    assert run.is_sample == is_sample


def test_every_test_is_in_a_file_that_pytest_collects():
    others = [path for path in tree.python_files("tests") if not path.name.startswith("test_")]
    with_tests = [
        path
        for path in others
        if re.search(r"(?m)^ *(async )?def test_", path.read_text(encoding="utf-8"))
    ]
    assert not tree.relative(with_tests), "remedy: name each file test_*.py"


def test_every_path_that_a_tier_names_exists(tiers):
    paths = {path for run in tiers for path in (*run.paths, *run.ignored) if "{" not in path}
    missing = sorted(path for path in paths if not (ROOT / path).exists())
    assert missing == [], (
        "remedy: correct these paths in tests/slow.txt, tests/thorough.yaml or the make target"
    )


def test_every_module_that_a_part_runs_exists():
    modules = re.findall(r"python -m ([\w.]+)", "\n".join(part_commands()))
    paths = {module: ROOT / module.replace(".", "/") for module in modules}
    missing = [
        module
        for module, path in paths.items()
        if not path.is_dir() and not path.with_suffix(".py").exists()
    ]
    assert missing == [], "remedy: correct these modules in tests/thorough.yaml"


def test_no_part_replaces_another_of_the_same_name():
    names = re.findall(r"(?m)^([\w-]+):", thorough.TABLE.read_text(encoding="utf-8"))
    assert names == list(thorough.read_parts()), (
        "remedy: rename the repeated part in tests/thorough.yaml"
    )
