"""Upgrade a release's chart, CRDs and images to the working tree while producers and a worker are
running.

The workers keep the released SDK until the chart has been upgraded.
"""

import json
from contextlib import ExitStack, closing

from tests.e2e.kubernetes import load, pools, release, resources
from tests.e2e.kubernetes.resources import BINDING, BROKER, CLAIM, POD, STATEFULSET
from tests.e2e.kubernetes.upgrades import scenarios
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, examples, images
from tools.cluster.commands import run
from tools.cluster.kubectl import Kubectl

HELM_FLAGS = (f"--namespace={chart.NAMESPACE}", "--wait")
QUEUE = "queues.anvilmq.io/ticks"
UNSERVED_JOB = {"queue": "unserved", "name": "step"}


def upgrade_chart(*flags):
    run("helm", "upgrade", chart.RELEASE, chart.DIRECTORY, *flags, *HELM_FLAGS)


def ticks(kubectl):
    """Return the scheduled time of every job that the scheduler has created, in order."""
    jobs = json.loads(
        scenarios.anvilmq(kubectl, "job", "list", "--queue=ticks", "--limit=1000", "--output=json")
    )["items"]
    return sorted(int(job["tickAtMs"]) for job in jobs)


def identities(kubectl):
    """Return the values that would change if the volume, the token or the flow were replaced."""
    flow_id = kubectl.get("flowrun/example")["status"]["flowId"]
    return kubectl.get(CLAIM)["metadata"]["uid"], kubectl.get(BINDING)["data"]["token"], flow_id


def assert_upgrade_loses_nothing(kubectl, broker_tag):
    """Run a plain `helm upgrade` during every scenario. The broker must then have this tag."""
    source = load.CODE.read_text(encoding="utf-8")
    code, worker = examples.worker(source)
    worker["spec"]["template"]["spec"]["containers"][0]["image"] = release.default_name("worker")
    scheduler = resources.scheduler(
        schedule=None,
        everySeconds=2,
        catchUpPolicy="All",
        jobTemplate={"queue": "ticks", "name": "tick"},
    )
    template = resources.template({"name": "root", "job": UNSERVED_JOB})
    kubectl.apply(code, worker, scheduler, template, resources.run())
    kubectl.wait("--for=condition=Ready", "jobscheduler/example")
    kubectl.wait("--for=jsonpath={.status.flowId}", "flowrun/example")
    kubectl.wait_for_rollout(examples.WORKER)
    assert kubectl.get(POD)["spec"]["containers"][0]["image"] == f"anvilmq/broker:{release.TAG}"
    queue = resources.queue("ticks", paused=True)
    kubectl.apply(queue)
    kubectl.wait("--for=condition=Ready", QUEUE)
    before = identities(kubectl)
    wait_until(lambda: ticks(kubectl), "the scheduler fires")
    first_tick = ticks(kubectl)[0]

    with ExitStack() as stack:
        work = [
            stack.enter_context(closing(scenario(kubectl))) for scenario in scenarios.in_order()
        ]
        _advance(work)
        with load.under_load(kubectl, "release"):
            upgrade_chart()
            kubectl.wait(f"--for=jsonpath={{.status.image}}=anvilmq/broker:{broker_tag}", BROKER)
            kubectl.wait_for_rollout(STATEFULSET)
            # Otherwise, the new broker shows that the new operator has acted.
            if broker_tag == release.TAG:
                scenarios.wait_for_new_runner(kubectl)
        _advance(work)
        _replace_worker(kubectl)
        _advance(work)

    operator_pod = pools.only_pod(Kubectl(chart.NAMESPACE), chart.OPERATOR_SELECTOR)
    for name, pod in {
        f"operator:{release.NEW_TAG}": operator_pod,
        f"broker:{broker_tag}": kubectl.get(POD),
    }.items():
        (container,) = pod["spec"]["containers"]
        assert (container["image"], container["imagePullPolicy"]) == (f"anvilmq/{name}", "Never")

    count = len(ticks(kubectl))
    wait_until(lambda: len(ticks(kubectl)) > count, "the scheduler fires after the upgrade")
    fired = ticks(kubectl)
    assert fired == list(range(first_tick, fired[-1] + 1, 2000))

    # A pool finishes the old flow.
    kubectl.apply(
        queue, pools.pool("unserved", handlers=[pools.pod_handler("step", pools.container("true"))])
    )
    kubectl.wait("--for=condition=Succeeded", "flowruns", "--all")
    kubectl.wait("--for=condition=Ready", BROKER, "jobscheduler/example", QUEUE)
    assert identities(kubectl) == before


def _advance(work):
    for scenario in work:
        next(scenario, None)


def _replace_worker(kubectl):
    kubectl.apply(*examples.worker(load.CODE.read_text(encoding="utf-8")))
    kubectl.wait_for_rollout(examples.WORKER)
    worker = pools.only_pod(kubectl, "app.kubernetes.io/name=reports-worker")
    assert worker["spec"]["containers"][0]["image"] == images.IMAGE
