"""The manual's index and links, and the changelog's structure."""

import re
from pathlib import Path

import pytest

from tests.support.rules import RULES

ROOT = Path(__file__).resolve().parents[3]
DOCS = ROOT / "docs"


def linked_files(page):
    targets = re.findall(r"\]\(([^):#]+)[)#]", page.read_text(encoding="utf-8"))
    return {(page.parent / target).resolve() for target in targets}


def test_changelog_describes_one_release_and_starts_with_its_upgrade_steps():
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    _, current, earlier = changelog.split("\n## ")
    headings = re.findall(r"^### (.+)", current, re.MULTILINE)
    assert headings[:2] == ["Upgrade steps", "Changed defaults"]
    assert earlier.startswith("Earlier releases\n")


def test_index_links_to_every_page():
    linked = linked_files(DOCS / "index.md") | linked_files(DOCS / "reference/sdk.md")
    assert set(DOCS.rglob("*.md")) - linked == {DOCS / "index.md"}


@pytest.mark.parametrize(
    "page",
    [ROOT / "README.md", ROOT / "CHANGELOG.md", ROOT / "examples/README.md", ROOT / "SECURITY.md"],
    ids=lambda page: page.name,
)
def test_linked_files_exist(page):
    assert [path for path in linked_files(page) if not path.exists()] == []


def test_troubleshooting_names_each_check_of_doctor():
    source = "".join(path.read_text(encoding="utf-8") for path in (ROOT / "cli").rglob("*.py"))
    checks = set(re.findall(r'Finding\(\s*"(\w+)"', source))
    page = (
        (DOCS / "howto/troubleshooting.md")
        .read_text(encoding="utf-8")
        .partition("### Checks of doctor")[2]
    )
    assert "slots" in checks
    assert checks - set(re.findall(r"`(\w+)`", page)) == set()


def test_each_numbered_rule_has_a_heading():
    pages = (DOCS / "reference/rules").glob("*.md")
    text = "".join(page.read_text(encoding="utf-8") for page in pages)
    headings = re.findall(r"^### (\d+\.\d+) ", text, re.MULTILINE)
    assert sorted(headings) == sorted(number for number in RULES if "." in number)
