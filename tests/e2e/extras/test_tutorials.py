"""The tutorials work outside a clone, with only the packages that they install."""

import os

import pytest

from tests.e2e.docs import pages, snippets
from tests.e2e.docs.snippets import ROOT, Command, Shell


@pytest.mark.timeout(900)
def test_tutorials_work_with_only_their_own_installation(tmp_path):
    installation = snippets.read("docs/tutorial/first-job.md")[0]
    script = installation.text.replace("/path/to/anvilmq", str(ROOT))
    with Shell(tmp_path, {"PYTHONPATH": ""}, timeout_s=600) as shell:
        shell.type(Command(f"set -e\n{script}", "…"))
    programs = tmp_path / "first/.venv/bin"
    for page in ("first-job", "durable-handlers"):
        (tmp_path / page).mkdir()
        pages.follow_tutorial(
            tmp_path / page,
            f"docs/tutorial/{page}.md",
            PATH=f"{programs}{os.pathsep}{os.defpath}",
            PYTHONPATH="",
        )
