"""`helm --wait` follows the status of a team's resources."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.operator_.rpc import process_jobs
from tests.e2e.kubernetes.resources import POD, queue, run, scheduler, template
from tests.e2e.kubernetes.resources import broker as broker_resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import commands
from tools.cluster.commands import CommandError

TEMPLATE = template({"name": "root"})


@pytest.fixture
def helm(kubectl, tmp_path):
    """Provide a function that deploys a Broker and other manifests in the background, and returns a
    future.
    """
    chart = tmp_path / "shop"
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 0.1.0}")

    def deploy(*manifests, timeout=120):
        (chart / "templates/all.yaml").write_text(
            yaml.safe_dump_all([broker_resource(), *manifests])
        )
        flags = (f"--namespace={kubectl.namespace}", "--wait", f"--timeout={timeout}s")
        return executor.submit(commands.run, "helm", "upgrade", "--install", "shop", chart, *flags)

    with ThreadPoolExecutor(1) as executor:
        yield deploy


def test_helm_waits_for_a_new_broker_and_a_running_flow(kubectl, helm, start_operator, broker):
    with pytest.raises(CommandError, match="InProgress"):
        helm(timeout=5).result()

    operator = start_operator()
    release = helm()
    kubectl.wait("--for=create", POD)
    assert not release.done()
    mark_broker_ready(kubectl)
    release.result()

    release = helm(
        TEMPLATE,
        queue(),
        scheduler(),
        scheduler("suspended", suspend=True),
        run(ttlSecondsAfterFinished=0),
    )
    kubectl.wait("--for=create", "flowrun/example")
    kubectl.wait_for_reason("flowrun/example", "Running", type="Succeeded")
    operator.wait_for_resync()
    assert not release.done()
    assert process_jobs(broker) == 1
    release.result()
    wait_until(lambda: "Helm would recreate" in kubectl("get", "events"), "the TTL is ignored")


@pytest.mark.thorough
def test_helm_fails_for_a_failed_run_and_an_invalid_schedule(kubectl, helm, operator, broker):
    release = helm(TEMPLATE, run())
    mark_broker_ready(kubectl)
    wait_until(lambda: process_jobs(broker, fail=True), "the job has failed")
    with pytest.raises(CommandError, match=r"FlowRun.*Failed"):
        release.result()
    with pytest.raises(CommandError, match=r"FlowRun.*Failed"):
        helm(TEMPLATE, run()).result()

    with pytest.raises(CommandError, match=r"JobScheduler.*Failed"):
        helm(scheduler(schedule="0 24 * * *")).result()
    helm(scheduler(schedule="0 23 * * *")).result()
