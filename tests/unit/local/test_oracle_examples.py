"""`make thorough PART=local-oracle` includes every example, and has the substitutes and the
parameters that each one needs.
"""

import re

import pytest

from anvilmq import testing
from anvilmq_local import bundle, preflight, steps
from tests.e2e.kubernetes.local_runs import examples, generated_pods
from tests.support.manifests import template, write
from tools.cluster.settings import ROOT


@pytest.fixture(scope="module")
def manifests():
    return examples.manifests(examples.plain_texts(), "http://api.invalid")


def test_only_the_schedules_for_workers_are_left_out():
    included = examples.plain_texts()
    left_out = []
    for path in ROOT.glob("examples/**/*.y*ml"):
        text = path.read_text()
        if re.search(r"kind\W+(FlowTemplate|JobScheduler)", text) and text not in included:
            left_out.append(str(path.relative_to(ROOT)))
    for_workers = ["examples/dependencies/schedules.yaml", "examples/kubernetes/scheduler.yaml"]
    assert sorted(left_out) == sorted([*examples.RENDERED, *for_workers])


def test_each_template_that_is_not_started_is_used_by_another_resource(manifests):
    used = re.findall(r"'template(?:Ref)?': \{'name': '([^']+)'", str(manifests))
    assert set(examples.STARTED_BY_OTHERS) <= set(used)


def test_each_step_has_a_handler_its_secrets_and_a_real_image(manifests, tmp_path):
    resources = bundle.load([write(tmp_path, *manifests)])
    handlers = steps.handlers(resources)
    for step in steps.list_all(resources):
        if step.target:
            preflight.check_runs([handlers[step.target]], resources, ())
    assert "registry.example.com" not in str(manifests)


def test_no_example_or_generated_pod_is_refused(manifests, tmp_path):
    generated = template(*map(generated_pods.step, range(50)), name="generated")
    assert bundle.load([write(tmp_path, *manifests, generated)]).rejections == []


async def test_each_template_has_its_parameters(manifests, tmp_path):
    async with testing.env(manifests=[write(tmp_path, *manifests)]) as env:
        env.stub("*")
        for name in examples.run_names(manifests):
            if not name.startswith("jobscheduler/"):
                handle = await env.app.run_template(name, examples.PARAMETERS.get(name, {}))
                assert handle.id
