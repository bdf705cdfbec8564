"""`anvilmq dev -f` with requests, which need no container engine."""

import os
import re

import pytest

from tests.e2e.local.commands import Laptop
from tests.support import random_pipelines
from tests.support.manifests import resource, template, write
from tests.support.random_pipelines import Pipeline
from tests.support.request_steps import Recorder
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(600)


@pytest.fixture
def server():
    with Recorder() as recorder:
        yield recorder


@pytest.fixture
def laptop(tmp_path):
    with Laptop(tmp_path, os.environ | {"CLUSTER_ENGINE": "unused"}) as started:
        yield started


@pytest.mark.parametrize(
    "first", [0, *(pytest.param(n, marks=pytest.mark.thorough) for n in range(10, 60, 10))]
)
def test_reported_stubs_are_exactly_the_steps_that_send_no_request(laptop, server, first):
    pipelines = [Pipeline(seed, server) for seed in range(first, first + 4)]
    write(
        laptop.directory, *(manifest for pipeline in pipelines for manifest in pipeline.manifests)
    )
    # Each stub names a job by its path within a nested template.
    names = {
        max(pipeline.jobs.values(), key=len)[index % 2] for index, pipeline in enumerate(pipelines)
    }
    with laptop.dev("-f", "pipeline.yaml", *(f"--stub={name}=null" for name in names)) as (
        command,
        app,
    ):
        for pipeline in pipelines:
            server.bodies.clear()
            printed = len(command.err)
            app.run_template_sync(pipeline.name).result_sync(timeout="4m")
            sent = {body["at"] for body in server.bodies}
            random_pipelines.check_report(pipeline, command.err, f" in {pipeline.name}", sent)
            assert (
                random_pipelines.started_as_stubs(command.err[printed:])
                == pipeline.jobs.keys() - sent
            )
            assert [path for path in sent if names.intersection(pipeline.jobs[path])] == []


def test_commands_accept_the_name_of_a_flow_run_and_dev_suggests_a_template(laptop, server):
    pipeline = template(server.step("broken"), params=[{"name": "day"}])
    write(
        laptop.directory,
        pipeline,
        resource("FlowRun", "monday", templateRef={"name": "pipeline"}, params={"day": "1"}),
    )
    with laptop.dev("-f", "pipeline.yaml") as (command, _):
        url = re.search(r"broker +(\S+)", command.out)[1]
        assert f"anvilmq --url {url} flow run pipeline -p day=VALUE\n" in command.err
        laptop.run("flow", "logs", "--follow", "flowrun/monday", "--url", url)
        laptop.run("flow", "retry", "monday", "--url", url)
        wait_until(lambda: server.paths, ["broken", "broken"])
