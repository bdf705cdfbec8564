"""The packed client works outside the checkout, and so do the examples in the manual."""

import json
import shutil

import pytest

from tests.e2e.docs import snippets
from tests.e2e.node import applications, projects
from tests.e2e.node.commands import CLIENT, run

TYPED_PROGRAM = """
import { Queue, Worker } from "@anvilmq/client";

const queue = new Queue<{ n: number }, number>("typed");
// @ts-expect-error The payload has the wrong type.
const misuse = () => queue.add("double", { n: "21" });
const worker = new Worker<{ n: number }, number>("typed", (job) => job.data.n * 2);
queue.add("double", { n: 21 }).then(async (job) => {
  console.log((await job.waitUntilFinished()).toFixed());
  await Promise.all([worker.close(), queue.close()]);
});
"""


def test_import_require_and_types(project, broker_url):
    for name in ("main.mts", "main.cts"):
        (project / name).write_text(TYPED_PROGRAM)
    options = ("--strict", "--module", "nodenext", "--types", "node")
    run(CLIENT / "node_modules/.bin/tsc", *options, "main.mts", "main.cts", cwd=project)
    for name in ("main.mjs", "main.cjs"):
        assert run("node", name, cwd=project, ANVILMQ_URL=broker_url) == "42\n"


@pytest.mark.parametrize("page", ["node", "migrate-from-bullmq", "migrate-from-groupmq"])
def test_guide_works_as_written(project, broker_url, page):
    projects.follow_guide(project, f"docs/howto/{page}.md", ANVILMQ_URL=broker_url)


@pytest.mark.timeout(900)
def test_guide_installs_the_three_packages_from_a_fresh_clone(tmp_path, broker_url):
    clone, project = tmp_path / "clone", tmp_path / "shop"
    for name in run("git", "ls-files", cwd=snippets.ROOT).splitlines():
        (clone / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(snippets.ROOT / name, clone / name)
    pack, client, bullmq, *_ = snippets.read("docs/howto/node.md", "## Install")
    applications.shell(clone, "npm", pack.text.replace("~/shop", str(project)))

    (project / "package.json").write_text("{}")
    groupmq = bullmq.text.replace("bullmq", "groupmq").replace("6.9.0", "1.1.0")
    applications.shell(project, "npm", f"{client.text}{bullmq.text}{groupmq}npm install")
    program = 'console.log(["@anvilmq/client", "bullmq", "groupmq"].map((name) => typeof require(name).Queue).join())'
    assert run("node", "-e", program, cwd=project) == "function,function,function\n"
    hello = snippets.read("docs/howto/node.md")[0]
    (project / hello.title).write_text(hello.text)
    assert run("node", hello.title, cwd=project, ANVILMQ_URL=broker_url) == "Hello, world!\n"


def test_copy_command_is_installed(project):
    assert run(project / "node_modules/.bin/anvilmq-copy-bullmq", "--help").startswith("Usage:")


def test_lock_file_names_no_registry():
    packages = json.loads((CLIENT / "package-lock.json").read_text())["packages"]
    assert [name for name, package in packages.items() if "resolved" in package] == []


def test_package_passes_publint_and_has_types_for_every_resolver(project):
    [archive] = project.glob("anvilmq-client-*.tgz")
    assert "Errors" not in run("node_modules/.bin/publint", "--strict", archive)
    assert "No problems found" in run("node_modules/.bin/attw", "--no-definitely-typed", archive)
