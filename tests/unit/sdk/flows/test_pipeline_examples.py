"""Runs the templates in examples/pipelines. A local shell runs each pod's command, with the
variables that it would get.
"""

import asyncio
import contextlib
import json
import os
from pathlib import Path

import pytest
import yaml

from anvilmq import Anvil, Fail, Job, errors, testing
from anvilmq._jobs import flow_templates
from anvilmq_cli.flows import flow_files
from anvilmq_manifests import inline
from anvilmq_pods import attempt, results
from anvilmq_pods.handlers import Handler, HandlerOwner, Pool

DIRECTORY = Path(__file__).resolve().parents[4] / "examples" / "pipelines"
DISK_FULL = "step 'migrate' failed: Fail: disk full"
TOO_LATE = "the flow exceeded its time limit"
CASES = [
    ("exit-handler", {}, DISK_FULL, [f"failed: {DISK_FULL}"]),
    ("if-else", {}, {"join": None}, ["1 null"]),
    ("if-else", {"rows": 1000}, {"join": None}, ["null 2"]),
    ("partial-results", {}, {"collect": None}, ['[{"quotient":5},{"quotient":4}]']),
    (
        "fail-fast",
        {},
        "step 'deploy' failed: item '1' failed",
        ["deploying to eu", "deploying to us"],
    ),
    ("loop-over-template", {}, ["api:v2", "web:v2"], ["pushed api:v2", "pushed web:v2"]),
    ("deadline", {}, TOO_LATE, ["locked", f"unlocked because {TOO_LATE}"]),
    ("shared-volume", {}, {"read": None}, ["1000"]),
    ("files", {"files": 30, "batch": 7}, {"rows": 465}, []),
]


def finished_pod(container, message):
    status = {
        "name": container["name"],
        "state": {"terminated": {"exitCode": 0, "message": message}},
    }
    return {
        "metadata": {"name": "example"},
        "spec": {"containers": [container]},
        "status": {"containerStatuses": [status]},
    }


def register(app, handler, directory, output):
    parsed = Handler(
        handler["name"], handler["pod"], owner=HandlerOwner("FlowTemplate", "example", "uid")
    )
    pool, source = Pool("shop", "runner", "uid"), handler.get("resultFrom")

    @app.job(queue=handler["queues"][0], name=handler["name"])
    async def run(job: Job, data: object) -> object:
        message, payload = directory / job.id, json.dumps(data, separators=(",", ":")).encode()
        options = {"labels": {}, "variables": {}, "payload": payload, "timeout_s": None}
        rendered = attempt.job(pool, parsed, attempt.AttemptId(job.id, 1), **options)
        (container,) = rendered["spec"]["template"]["spec"]["containers"]
        command = [
            word.replace("/workspace", str(directory)).replace("/dev/termination-log", str(message))
            for word in (*container["command"], *container.get("args", ()))
        ]
        variables, pipe = (
            {one["name"]: one["value"] for one in container["env"]},
            asyncio.subprocess.PIPE,
        )
        variables[attempt.RESULT_FILE] = str(message)
        process = await asyncio.create_subprocess_exec(
            *command, env=os.environ | variables, stdout=pipe, stderr=pipe
        )
        lines = (await process.communicate())[0].decode().splitlines()
        output.extend(() if source else lines)
        if process.returncode:
            raise Fail(message.read_text().strip() if message.exists() else "")
        if source == "Fields":
            return results.from_message(
                job, finished_pod(container, message.read_text()), container["name"], source
            )
        if source == "LastLine":
            return json.loads(lines[-1])
        return None


def test_every_example_is_run():
    assert {path.stem for path in DIRECTORY.iterdir()} == {name for name, *_ in CASES}


@pytest.mark.parametrize(("name", "params", "outcome", "expected"), CASES)
async def test_example(tmp_path, name, params, outcome, expected):
    app, output = Anvil(), []
    documents = yaml.safe_load_all((DIRECTORY / f"{name}.yaml").read_text())
    manifests = [
        manifest for document in documents for manifest in document.get("items", [document])
    ]
    for manifest in manifests:
        assert flow_files.warnings(manifest) == []
        for handler in inline.handlers(
            "FlowTemplate", manifest["metadata"]["name"], manifest["spec"]
        ):
            register(app, handler, tmp_path, output)
    async with testing.env(app) as env:
        for manifest in manifests:
            await app.client.run(flow_templates.store, flow_files.to_template(manifest))
        flow = await app.run_template(name, params)
        await env.advance("2h")
        with (
            pytest.raises(errors.JobFailed, match=outcome)
            if isinstance(outcome, str)
            else contextlib.nullcontext()
        ):
            assert await flow.result() == outcome
    assert output == expected
