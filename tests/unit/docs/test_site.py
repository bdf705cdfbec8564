"""The site's build rewrites the links to pages outside docs/, and rejects broken ones."""

import pytest

from tools import manual

PAGES = ["index.md", "changelog.md", "threat-model.md", "examples/index.md"]


@pytest.fixture
def build(tmp_path):
    """Return a function that builds a small manual with this home page, and returns its site."""
    files = {
        "CHANGELOG.md": "# Changelog\n\n## Fixed\n\n[Home](docs/index.md#home)\n",
        "SECURITY.md": "# Threat model\n",
        "Makefile": "",
        "examples/README.md": "# Examples\n\n[Hello](hello.yaml)\n",
        "examples/hello.yaml": "greeting: bonjour\n",
    }

    def build_site(text, nav=PAGES):
        files["docs/index.md"] = f"# Home\n\n{text}\n"
        settings = (manual.ROOT / "zensical.toml").read_text(encoding="utf-8")
        before, _, rest = settings.partition("nav = [")
        files["zensical.toml"] = f"{before}nav = {nav}\n{rest.partition('\n]\n')[2]}"
        for name, content in files.items():
            (tmp_path / name).parent.mkdir(exist_ok=True)
            (tmp_path / name).write_text(content)
        manual.build(tmp_path, tmp_path / "site")
        return tmp_path / "site"

    return build_site


def test_site_has_the_changelog_and_the_examples(build):
    site = build("[Fixes](../CHANGELOG.md#fixed) of `run[T](job)`")
    assert 'href="changelog.html#fixed"' in (site / "index.html").read_text()
    assert 'href="hello.yaml.html"' in (site / "examples/index.html").read_text()
    assert "bonjour" in (site / "examples/hello.yaml.html").read_text()


@pytest.mark.parametrize(
    ("link", "error"),
    [
        ("missing.md", "links to missing.md"),
        ("/index.md", "links to /index.md"),
        ("../Makefile", "links to ../Makefile"),
        ("#missing", "anchor"),
        ("../CHANGELOG.md#missing", "anchor"),
    ],
)
def test_broken_link_fails_the_build(build, link, error):
    with pytest.raises(manual.ManualError, match=error):
        build(f"[Link]({link})")


def test_page_that_the_navigation_omits_fails_the_build(build):
    with pytest.raises(manual.ManualError, match=r"add these pages .*: index\.md"):
        build("", nav=PAGES[1:])


def test_missing_page_in_the_navigation_fails_the_build(build):
    with pytest.raises(manual.ManualError, match=r"missing pages: gone\.md"):
        build("", nav=[*PAGES, "gone.md"])
