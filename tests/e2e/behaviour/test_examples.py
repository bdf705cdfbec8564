"""Follows the previous release's manual with its own SDKs and CLI, against the current broker."""

import os
import sys
from pathlib import Path

import pytest

from anvilmq import __version__
from tests.compatibility import released_brokers
from tests.e2e.docs import pages, snippets
from tests.e2e.node import projects
from tests.e2e.node.commands import run
from tests.support import git_history
from tests.support.broker_process import BrokerProcess

RELEASE = git_history.PREVIOUS_RELEASE
BIN = Path(sys.executable).parent
# These commands run a broker or open its files, so they come from the current version.
WRAPPERS = {
    "anvilmq-broker": "unset PYTHONPATH",
    "anvilmq": 'case "$1 $2" in "dev "* | "admin verify" | "admin restore" | "admin salvage" '
    '| "admin migrate") unset PYTHONPATH;; esac',
}


def pages_with(text):
    """Return the release's tutorials and guides that contain a text."""
    paths = ("README.md", "docs/tutorial", "docs/howto")
    listing = git_history.git("grep", "--files-with-matches", "-F", text, RELEASE, "--", *paths)
    return {line.partition(":")[2] for line in listing.decode().splitlines()}


NODE_PAGES = pages_with("$ node ")
CLUSTER_PAGES = {"docs/tutorial/kubernetes.md", "docs/tutorial/pipeline.md"}
PYTHON_PAGES = pages_with("```console") - NODE_PAGES - CLUSTER_PAGES - pages_with("$ go ")


@pytest.fixture(scope="module")
def checkout(tmp_path_factory):
    return tmp_path_factory.mktemp("release")


@pytest.fixture(scope="module")
def clients(checkout, tmp_path_factory):
    """Return the environment variables that select the release's SDK and CLI."""
    wrappers = tmp_path_factory.mktemp("bin")
    for name, prelude in WRAPPERS.items():
        (wrappers / name).write_text(f'#!/bin/sh\n{prelude}\nexec "{BIN / name}" "$@"\n')
        (wrappers / name).chmod(0o755)
    return {
        "PYTHONPATH": released_brokers.extract(RELEASE, checkout),
        "PATH": os.pathsep.join([str(wrappers), str(BIN), os.environ["PATH"]]),
    }


@pytest.fixture(scope="module")
def node_project(checkout, clients, tmp_path_factory):
    client = checkout / "clients/node"
    run("npm", "ci", "--ignore-scripts", "--prefer-offline", "--no-audit", "--no-fund", cwd=client)
    run("npm", "run", "build", cwd=client)
    return projects.install(tmp_path_factory.mktemp("project"), client=client)


def test_clients_are_from_the_previous_release(tmp_path, checkout, clients):
    expected = f"client   {git_history.PREVIOUS_VERSION}\nserver   {__version__}\n…"
    with pages.broker_shell(tmp_path, **clients) as shell:
        shell.type(snippets.Command("anvilmq version", expected))
        program = "import anvilmq; print(anvilmq.__file__)"
        shell.type(snippets.Command(f"python -c '{program}'", f"{checkout}/sdk/…"))


@pytest.mark.parametrize("page", sorted(PYTHON_PAGES))
def test_page_works_as_written(tmp_path, checkout, clients, page):
    if page.startswith("docs/howto") and page != "docs/howto/http.md":
        pages.follow_guide(tmp_path, str(checkout / page), **clients)
    else:
        pages.follow_tutorial(tmp_path, str(checkout / page), **clients)


@pytest.mark.parametrize("page", sorted(NODE_PAGES))
def test_node_page_works_as_written(tmp_path, checkout, clients, node_project, page):
    with BrokerProcess(tmp_path) as broker:
        projects.follow_guide(node_project, str(checkout / page), ANVILMQ_URL=broker.url, **clients)
