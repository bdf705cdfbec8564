"""The README, tutorials and how-to guides work as written."""

from pathlib import Path

import pytest

from tests.e2e.docs import pages, snippets
from tests.e2e.docs.snippets import Command, Shell

# tests/e2e/kubernetes follows the tutorials that need a cluster.
_TUTORIALS = sorted(
    {path.name for path in (snippets.ROOT / "docs/tutorial").glob("*.md")}
    - {"kubernetes.md", "pipeline.md"}
)


@pytest.mark.parametrize(
    "page",
    ["README.md", "docs/howto/http.md", *(f"docs/tutorial/{name}" for name in _TUTORIALS)],
    ids=lambda page: Path(page).name,
)
def test_each_tutorial_works_as_written(tmp_path: Path, page: str) -> None:
    pages.follow_tutorial(tmp_path, page)


@pytest.mark.parametrize("page", ["README.md", "docs/howto/install-on-kubernetes.md"])
def test_first_manifest_is_the_example_that_runs_on_kind(page):
    manifest = next(snippet for snippet in snippets.read(page) if snippet.language == "yaml")
    example = (snippets.ROOT / "examples/kubernetes/hello.yaml").read_text(encoding="utf-8")
    assert manifest.text.strip() == example.partition("\n")[2].strip()


@pytest.mark.parametrize(
    "page",
    [
        path.name
        for path in sorted((snippets.ROOT / "docs/howto").glob("*.md"))
        # The tests in tests/e2e/node and tests/e2e/go run the guides that need those languages.
        if "```console" in (text := path.read_text(encoding="utf-8"))
        and "$ node " not in text
        and "$ go " not in text
        # These guides start their own brokers.
        and path.name not in ("http.md", "run-without-kubernetes.md")
    ],
)
def test_each_guide_works_as_written(tmp_path, page):
    pages.follow_guide(tmp_path, f"docs/howto/{page}")


def test_documented_tokens_file_grants_only_its_scopes(tmp_path: Path) -> None:
    blocks = snippets.read("docs/howto/secure-the-broker.md")
    with Shell(tmp_path, {}) as shell:
        for snippet in blocks:
            if snippet.title or snippet.language == "console":
                shell.follow(snippet)
    settings = {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": str(tmp_path / "tokens.yaml")}
    with pages.broker_shell(
        tmp_path, settings, ANVILMQ_TOKEN="example-plain-text-token-for-packers"
    ) as shell:
        shell.type(Command("anvilmq job list", "…"))
        shell.type(Command("! anvilmq add orders pack -d '{}'", "…"))
        shell.type(Command("anvilmq add mail-orders confirm", "…"))
        as_person = "ANVILMQ_TOKEN=example-plain-text-token-for-a-person anvilmq"
        for arguments in ("queue list", "add orders pack", "queue pause orders"):
            shell.type(Command(f"{as_person} {arguments}", "…"))
        shell.type(Command("! ANVILMQ_TOKEN=wrong anvilmq job list", "…"))


@pytest.fixture(scope="module")
def broker_help(tmp_path_factory) -> str:
    directory = tmp_path_factory.mktemp("help")
    with Shell(directory, {}) as shell:
        shell.type(Command("anvilmq-broker --help > help.txt", ""))
    return (directory / "help.txt").read_text()


@pytest.mark.parametrize(
    "document", sorted(path.name for path in (snippets.ROOT / "docs/howto").glob("*.md"))
)
def test_broker_flags_in_guides_exist(document: str, broker_help: str) -> None:
    known = set(broker_help.replace("=", " ").replace(",", " ").split())
    lines = [
        line
        for block in snippets.read(f"docs/howto/{document}")
        for line in block.text.replace("\\\n", " ").splitlines()
        if "anvilmq-broker " in line and not line.startswith("docker build")
    ]
    flags = {word for line in lines for word in line.split() if word.startswith("--")}
    assert flags <= known
