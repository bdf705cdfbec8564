"""The Kubernetes tutorials work as written, from the point where the operator is installed."""

import pytest
import yaml

from tests.e2e.docs import readme
from tests.e2e.kubernetes import pools, resources, tutorial
from tools.cluster import images

pytestmark = pytest.mark.deployed


@pytest.mark.timeout(900)
def test_tutorial_works_as_written(kubectl, tmp_path):
    pools.allow_any_pod(kubectl)
    tutorial.follow(tmp_path, kubectl.namespace, images.STOCK)


@pytest.mark.timeout(900)
def test_pipelines_of_the_tutorial_and_the_guide_work_as_written(kubectl, tmp_path):
    pools.allow_any_pod(kubectl)
    tutorial.run_page(tutorial.PIPELINE_PAGE, tmp_path, kubectl.namespace, images.STOCK)
    # The guide's pipeline reuses the broker and the runner.
    run = resources.resource("FlowRun", "count", {"templateRef": {"name": "count"}})
    template = yaml.safe_load(readme.PIPELINE.replace("busybox:1.37", images.STOCK))
    # Unlike BusyBox, the stock image does not run as root.
    template["spec"]["podDefaults"]["spec"]["securityContext"] = {"fsGroup": 1000}
    kubectl.apply(template, run)
    kubectl.wait("--for=condition=Succeeded", "flowrun/count", timeout=300)
