"""Collects the complete manifests of the manual and the examples."""

from anvilmq_manifests import parsing
from tests.e2e.docs import snippets

KINDS = ("FlowTemplate", "JobScheduler")


def by_file(kinds=KINDS):
    """Return the manifests of each page or file that has any, by its path in the repository."""
    root = snippets.ROOT
    texts = {}
    for page in [root / "README.md", *sorted(root.glob("docs/**/*.md"))]:
        name = str(page.relative_to(root))
        texts[name] = [block.text for block in snippets.read(name) if block.language == "yaml"]
    for path in sorted(root.glob("examples/**/*.yaml")):
        if "chart" not in path.parts:
            texts[str(path.relative_to(root))] = [path.read_text(encoding="utf-8")]
    manifests = {name: list(_manifests_in(blocks, kinds)) for name, blocks in texts.items()}
    return {name: listed for name, listed in manifests.items() if listed}


def _manifests_in(blocks, kinds):
    for text in blocks:
        # An excerpt has no apiVersion.
        if "apiVersion" in text and any(kind in text for kind in kinds):
            for document in parsing.parse(text.encode(), "manual"):
                if document.get("kind") in kinds and "apiVersion" in document:
                    yield document
