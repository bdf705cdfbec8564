"""Applications that take long to install or build. `make thorough PART=node` runs these tests."""

import json
import subprocess
import urllib.request

import pytest

from anvilmq import Anvil
from tests.e2e.docs import snippets
from tests.e2e.node import applications
from tests.e2e.node.commands import CLIENT, environment, run
from tests.e2e.node.projects import install
from tests.support import postgres
from tests.support.broker_process import free_ports

pytestmark = [pytest.mark.timeout(2 * applications.TIMEOUT), pytest.mark.thorough]

VITEST_SUITE = """
import { Queue, Worker } from "@anvilmq/client";
import { expect, test, vi } from "vitest";

test("can mock the package", async () => {
  const mocked = await vi.importMock("@anvilmq/client");
  expect(vi.isMockFunction(mocked.Queue)).toBe(true);
});

test("doubles a number", { timeout: 60_000 }, async () => {
  // Without the setup, the client would try its default address.
  expect(process.env.ANVILMQ_URL).toMatch(/^127.0.0.1:/);
  const queue = new Queue("doubles");
  const worker = new Worker(queue.name, (job) => job.data * 2);
  expect(await (await queue.add("double", 21)).waitUntilFinished()).toBe(42);
  await Promise.all([worker.close(), queue.close()]);
});
"""


@pytest.mark.parametrize(("version", "manager"), [(10, "npm"), (11, "pnpm")])
def test_nest_application(tmp_path, broker_url, version, manager):
    # This release of bullmq-otel depends on BullMQ 5 itself, so only an override replaces its copy.
    applications.check_nest(tmp_path, broker_url, version, "bullmq-otel@1", manager=manager)


def test_nest_11_application_survives_a_clean_install(tmp_path, broker_url):
    applications.check_nest(tmp_path, broker_url, 11)


def test_next_application(tmp_path, broker_url):
    project = applications.migrate(tmp_path, "next", "next@16", "react@19", "react-dom@19")
    variables = applications.settings(broker_url) | {"NEXT_TELEMETRY_DISABLED": "1"}
    run("node_modules/.bin/next", "build", cwd=project, timeout=applications.TIMEOUT, **variables)
    (port,) = free_ports(1)
    command = ["node_modules/.bin/next", "start", "--hostname", "127.0.0.1", "--port", str(port)]
    with subprocess.Popen(
        command, cwd=project, env=environment(**variables), stdout=subprocess.PIPE
    ) as server:
        try:
            assert any(b"Ready" in line for line in server.stdout)
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with opener.open(f"http://127.0.0.1:{port}/signup", data=b"", timeout=60) as response:
                assert json.load(response) == {"state": "waiting"}
        finally:
            server.terminate()


def test_bullmq_application_runs_as_a_bundle(tmp_path, broker_url):
    project = applications.migrate(tmp_path, "esbuild")
    flags = ("--bundle", "--platform=node", f"--outfile={tmp_path}/bundle.js", "--log-level=error")
    run(CLIENT / "node_modules/.bin/esbuild", "main.js", *flags, cwd=project)
    assert run("node", "bundle.js", cwd=tmp_path, **applications.settings(broker_url)) == "42\n"


@pytest.mark.parametrize("layout", ["single", "workspace"])
@pytest.mark.parametrize("manager", applications.MANAGERS)
def test_recipe_switches_a_project(tmp_path, broker_url, manager, layout):
    project = applications.migrate(
        tmp_path, "esbuild", "bullmq-otel@1", manager=manager, workspace=layout == "workspace"
    )
    node = "yarn node" if manager == "yarn-4" else "node"
    assert (
        applications.shell(
            project, manager, f"ANVILMQ_URL={broker_url} QUEUE={manager}-{layout} {node} main.js"
        )
        == "42\n"
    )


def test_medusa_runs_without_edits(tmp_path, broker_url, redis_port):
    modules = (
        f"@medusajs/{name}@2.25.11"
        for name in ("framework", "link-modules", "event-bus-redis", "workflow-engine-redis")
    )
    # This is the version that Medusa requires, so the project has a single copy, as a Medusa
    # application does.
    project = applications.migrate(tmp_path, "medusa", "bullmq@6.7.6", *modules)
    output = run(
        "node",
        "main.js",
        cwd=project,
        ANVILMQ_URL=broker_url,
        REDIS_URL=f"redis://127.0.0.1:{redis_port}",
        DATABASE_URL=postgres.Server().create_database(),
        MEDUSA_DISABLE_TELEMETRY="true",
    )
    assert json.loads(output.splitlines()[-1]) == {
        "deliveries": 2,
        "internalEvents": 1,
        "charges": 2,
        "retried": "done",
        "isCompensated": True,
        "timed-out": "reverted",
    }
    with Anvil(broker_url) as app:
        assert "medusa-workflows" in [queue.name for queue in app.queues_sync()]


def test_vitest_starts_a_temporary_broker(tmp_path):
    project = install(tmp_path, "vitest@5", "vite@8", locked=False)
    (project / "double.spec.mjs").write_text(VITEST_SUITE)
    with snippets.Shell(project, {"NO_COLOR": "1"}, applications.TIMEOUT) as shell:
        for block in snippets.read(
            "docs/howto/node.md", "## Test with a temporary broker", "## What only"
        ):
            if block.title:
                shell.write(block)
        shell.type(snippets.Command("npx vitest run double.spec.mjs", "…Tests  2 passed…"))
