"""Runs each release's own documented examples and SDK tests, from the Git history, against this
checkout.

Usage: python -m tests.compatibility.behaviour RELEASE|latest|all [PYTEST ARGUMENTS]

This module is also the pytest plugin of those runs. behaviour.yaml lists the accepted differences.
"""

import itertools
import os
import shutil
import subprocess
import sys
import tempfile
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml

from anvilmq import testing

HERE = Path(__file__).parent
SETTINGS = yaml.safe_load((HERE / "behaviour.yaml").read_text())
RELEASES = SETTINGS["releases"]
TESTED_RELEASE = os.environ.get("TESTED_RELEASE")
# The release's packages are left out, so that only the current ones can be imported.
PATHS = ["README.md", "docs", "examples", "pyproject.toml", "tests", "tools"]
DOCUMENT_TESTS = "tests/e2e/docs/test_documents.py"
PAGE_TESTS = {
    "docs/howto": "test_each_guide_works_as_written",
    "docs/tutorial": "test_each_tutorial_works_as_written",
}


def run(release, arguments):
    from tests.support import git_history  # The released tests have their own `tests` package.

    with tempfile.TemporaryDirectory() as directory:
        paths = git_history.git("ls-tree", "--name-only", release, *PATHS)
        git_history.extract(release, directory, *paths.split())
        for path in Path(directory, "tests").rglob("*.py"):
            rename_private_names(path)
        for name in ("behaviour.py", "behaviour.yaml"):
            shutil.copy(HERE / name, directory)
        if (programs := HERE / f"programs_{release}.py").exists():
            shutil.copy(programs, Path(directory, "tests/unit/sdk/test_programs.py"))
        ignored = [f"--ignore=tests/unit/sdk/{name}" for name in SETTINGS["private tests"]]
        repeated = options_to_omit_unchanged_tests(Path(directory))
        tests = [DOCUMENT_TESTS, "tests/unit/sdk", *ignored, *repeated]
        command = [sys.executable, "-m", "pytest", "-p", "behaviour", *tests, *arguments]
        print(f"Running the programs of {release}", flush=True)
        return subprocess.call(command, cwd=directory, env=os.environ | {"TESTED_RELEASE": release})


def options_to_omit_unchanged_tests(checkout):
    """Omit the test files and the examples that are the same today, because other targets already
    run those.
    """
    # The released tests import this module as a plugin, and have their own `tests` package.
    from tests.e2e.docs import snippets
    from tests.support import thorough

    if thorough.IS_ENABLED:
        return []
    options = []
    for released in sorted((checkout / "tests/unit/sdk").rglob("test_*.py")):
        path = released.relative_to(checkout)
        current = snippets.ROOT / path
        if current.exists() and current.read_bytes() == released.read_bytes():
            options.append(f"--ignore={path}")
    for directory, test in PAGE_TESTS.items():
        for released in sorted((checkout / directory).glob("*.md")):
            current = snippets.ROOT / directory / released.name
            if current.exists() and snippets.read(str(current)) == snippets.read(str(released)):
                options.append(f"--deselect={DOCUMENT_TESTS}::{test}[{released.name}]")
    return options


def rename_private_names(path):
    text = path.read_text(encoding="utf-8")
    for old, new in SETTINGS["private names"].items():
        text = text.replace(old, new)
    path.write_text(text, encoding="utf-8")


@pytest.fixture(autouse=True)
def _fixed_start(monkeypatch):
    """Start the test clock where it started before 0.3, so that no outcome depends on the time of
    day.
    """
    if TESTED_RELEASE not in ("0c682d2", "88a466e", "b93a2b5"):
        return
    monkeypatch.setattr(
        testing, "_current_time", lambda: datetime.fromtimestamp(testing.START_MS / 1_000, UTC)
    )


@pytest.fixture(autouse=True)
def _reworded_errors(monkeypatch):
    """Compare only the types of the first release's errors, because nearly all of their messages
    were reworded.
    """
    if RELEASES[0] == TESTED_RELEASE:
        raises = pytest.raises
        monkeypatch.setattr(pytest, "raises", lambda kind, match=None: raises(kind))


def pytest_collection_modifyitems(items):
    """Expect each accepted difference to fail, so that the list cannot outlive the difference."""
    items[:] = [item for item in items if item.name not in SETTINGS["inventories"]]
    for difference, item in itertools.product(SETTINGS["differences"], items):
        if TESTED_RELEASE in difference["releases"] and {item.name, item.originalname} & set(
            difference["tests"]
        ):
            is_certain = not difference.get("can pass")
            item.add_marker(pytest.mark.xfail(reason=difference["reason"], strict=is_certain))


if __name__ == "__main__":
    selected = {"all": RELEASES, "latest": RELEASES[-1:]}.get(sys.argv[1], sys.argv[1:2])
    if failed := [release for release in selected if run(release, sys.argv[2:])]:
        sys.exit(
            f"error: programs of {', '.join(failed)} behave differently; fix the change or explain it in behaviour.yaml"
        )
