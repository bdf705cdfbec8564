"""Build the manual's site with Zensical, and check its links, anchors and navigation.

The site also has pages from outside docs/, and the examples that they link to. In the repository,
a link names the real file. This program copies every page to one directory, points each link at
the copy, and lets Zensical build that directory and check the anchors.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parent.parent
_OUTSIDE_PAGES: Final = {
    "CHANGELOG.md": "changelog.md",
    "SECURITY.md": "threat-model.md",
    "examples/README.md": "examples/index.md",
}
"""The place on the site of each page that is not in docs/."""
_EXAMPLE_DIRECTORIES: Final = ("examples", "deploy")
_LANGUAGES: Final = {
    ".go": "go",
    ".mod": "text",
    ".py": "python",
    ".txt": "text",
    ".yaml": "yaml",
    "Dockerfile": "docker",
}
_CODE_OR_LINK: Final = re.compile(
    r"^ *```.*?^ *```$|`[^`\n]*`|\]\((?P<path>[^)#:\s]+)(?=[)#])", re.MULTILINE | re.DOTALL
)
"""Matches code too, so that a signature such as `f[T](job)` is not taken for a link."""


class ManualError(Exception):
    """A link or the navigation is wrong."""


def build(root: Path, output: Path) -> None:
    """Replace `output` with the site of the repository at `root`. Raises ManualError."""
    configuration = root / "zensical.toml"
    pages = _pages(root)
    _check_navigation(configuration, set(pages.values()))
    with tempfile.TemporaryDirectory() as temporary:
        project = Path(temporary)
        shutil.copy(configuration, project)
        shutil.copytree(root / "docs", project / "docs")
        for source, place in pages.items():
            _write(
                project / "docs" / place, _with_site_links(root, source, place, project / "docs")
            )
        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        result = subprocess.run(command, cwd=project, capture_output=True, text=True, check=False)
        if result.returncode:
            raise ManualError(f"Zensical failed:\n{result.stdout}{result.stderr}")
        shutil.rmtree(output, ignore_errors=True)
        shutil.copytree(project / "site", output)


def _pages(root: Path) -> dict[Path, str]:
    """Return each page's place on the site, by its file in the repository."""
    docs = root / "docs"
    pages = {path: path.relative_to(docs).as_posix() for path in docs.rglob("*.md")}
    return pages | {root / name: place for name, place in _OUTSIDE_PAGES.items()}


def _check_navigation(configuration: Path, places: set[str]) -> None:
    settings = tomllib.loads(configuration.read_text(encoding="utf-8"))
    listed = set(_navigation_pages(settings["project"]["nav"]))
    if omitted := sorted(places - listed):
        raise ManualError(f"add these pages to nav in {configuration.name}: {', '.join(omitted)}")
    if missing := sorted(listed - places):
        raise ManualError(f"nav in {configuration.name} has missing pages: {', '.join(missing)}")


def _navigation_pages(entry: Any) -> Iterator[str]:
    if isinstance(entry, str):
        yield entry
        return
    for child in entry.values() if isinstance(entry, dict) else entry:
        yield from _navigation_pages(child)


def _with_site_links(root: Path, source: Path, place: str, site: Path) -> str:
    """Return a page's text with its links to files rewritten, and add the examples that it uses."""

    def rewrite(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = (source.parent / match["path"]).resolve()
        target_place = _place_of(root, target, site)
        if target_place is None:
            name = source.relative_to(root)
            raise ManualError(f"{name} links to {match['path']}, which is not on the site")
        return f"]({os.path.relpath(site / target_place, (site / place).parent)}"

    return _CODE_OR_LINK.sub(rewrite, source.read_text(encoding="utf-8"))


def _place_of(root: Path, target: Path, site: Path) -> str | None:
    """Return a linked file's place on the site, after writing its page if it is an example."""
    if not target.exists() or not target.is_relative_to(root):
        return None
    name = target.relative_to(root).as_posix()
    if name in _OUTSIDE_PAGES:
        return _OUTSIDE_PAGES[name]
    directory, _, rest = name.partition("/")
    if directory == "docs" and target.is_file():
        return rest
    if directory not in _EXAMPLE_DIRECTORIES:
        return None
    place = f"{name}.md"
    _write(site / place, _example_page(root, target))
    return place


def _example_page(root: Path, example: Path) -> str:
    """Return a page that shows a file, or the source files of a directory."""
    parts = ["---\nsearch:\n  exclude: true\n---", f"# {example.relative_to(root)}"]
    for path in sorted(example.rglob("*")) if example.is_dir() else [example]:
        language = _LANGUAGES.get(path.suffix or path.name)
        if language is not None:
            text = path.read_text(encoding="utf-8")
            parts.append(f'````{language} title="{path.relative_to(root)}"\n{text}````')
    return "\n\n".join(parts) + "\n"


def _write(path: Path, text: str) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text, encoding="utf-8")


def main() -> None:
    """Build the site into build/docs."""
    argparse.ArgumentParser(description=__doc__).parse_args()
    try:
        build(ROOT, ROOT / "build/docs")
    except ManualError as error:
        sys.exit(f"error: {error}")


if __name__ == "__main__":
    main()
