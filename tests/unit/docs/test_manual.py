"""The manual's index, links and length, and the changelog's structure."""

import re
from pathlib import Path

import pytest

from tests.support.rules import RULES

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"


def linked_files(page):
    targets = re.findall(r"\]\(([^):#]+)[)#]", page.read_text(encoding="utf-8"))
    return {(page.parent / target).resolve() for target in targets}


def test_each_release_has_its_upgrade_steps_before_its_features():
    _, *releases = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8").split("\n## ")
    assert releases
    for release in releases:
        start = r".+\n\n(### Highlights\n\n(- .+\n){5}\n)?### Upgrade steps\n\n\w"
        assert re.match(start, release), release.splitlines()[0]


def test_index_links_to_every_page():
    assert set(DOCS.rglob("*.md")) - linked_files(DOCS / "index.md") == {DOCS / "index.md"}


@pytest.mark.parametrize("name", ["README.md", "CHANGELOG.md"])
def test_linked_files_exist(name):
    assert [path for path in linked_files(ROOT / name) if not path.exists()] == []


def test_manual_stays_under_its_limit_of_pages():
    assert len(list(DOCS.rglob("*.md"))) <= 75, "remedy: write into the page for the subject"


def test_each_numbered_rule_has_a_heading():
    page = (DOCS / "reference/semantics.md").read_text(encoding="utf-8")
    headings = re.findall(r"^### (\d+\.\d+) ", page, re.MULTILINE)
    assert headings == [number for number in RULES if "." in number]
