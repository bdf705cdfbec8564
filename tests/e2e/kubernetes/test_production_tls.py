"""Each kind of client works with the TLS settings of the production values."""

import base64
import json
import subprocess
import tarfile

import pytest
import yaml

from tests.e2e.kubernetes import nodejs, plugin, pools, resources
from tests.e2e.kubernetes.resources import BINDING, BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples, images, settings

pytestmark = [pytest.mark.deployed, pytest.mark.thorough, pytest.mark.timeout(1200)]

VALUES = settings.ROOT / "deploy/values/production.yaml"
CLIENT = settings.ROOT / "clients/node"
PACKAGES = settings.ROOT / "build/celery-packages"
"""The part in tests/thorough.yaml prepares these two, because the cluster's network may have no
external route.
"""
WAIT_S = 300
VOLUME = {"name": "programs", "persistentVolumeClaim": {"claimName": "programs"}}
MOUNT = {"name": "programs", "mountPath": "/programs"}
PYTHON_PATH = {"name": "PYTHONPATH", "value": "/programs"}

HANDLERS = """
from anvilmq import Anvil

app = Anvil()

@app.job(queue="greetings", name="greet")
async def greet(name: str) -> str:
    return f"Hello, {name}!"

@app.job(queue="reports", name="count")
async def count(items: list[int]) -> int:
    return len(items)
"""
PRODUCER = """
const { Queue } = require("@anvilmq/client");

async function main() {
  const queue = new Queue("greetings");
  const job = await queue.add("greet", "Node.js");
  console.log(await job.waitUntilFinished());
  await queue.close();
}
main();
"""
TASKS = """
from celery import Celery

app = Celery("tasks", broker="anvilmq://")

@app.task(name="double")
def double(number):
    return 2 * number

if __name__ == "__main__":
    (double.s(3) | double.s()).delay()
"""


@pytest.fixture(scope="module")
def namespace(shared, tmp_path_factory):
    """Provide a namespace with a ready broker, and with the clients' programs on a volume."""
    tls = yaml.safe_load(VALUES.read_text())["brokerDefaults"]["tls"]
    shared.apply(resources.broker(tls=tls))
    upload(shared, pack_programs(tmp_path_factory.mktemp("programs")))
    shared.wait("--for=condition=Ready", BROKER)
    return shared


def pack_programs(directory):
    """Return an archive of the programs, Celery and this machine's Node.js."""
    sources = directory / "sources"
    sources.mkdir()
    (sources / "handlers.py").write_text(HANDLERS)
    (sources / "tasks.py").write_text(TASKS)
    bundle = [
        CLIENT / "node_modules/.bin/esbuild",
        "--bundle",
        "--platform=node",
        f"--alias:@anvilmq/client={CLIENT}",
        f"--outfile={sources / 'producer.js'}",
    ]
    subprocess.run(bundle, input=PRODUCER, text=True, check=True)
    nodejs.copy(sources)
    path = directory / "programs.tar"
    with tarfile.open(path, "w", dereference=True) as archive:
        for entry in (*sources.iterdir(), *PACKAGES.iterdir()):
            # These programs do not use Django, which is most of the packages' size.
            if not entry.name.startswith("django"):
                archive.add(entry, entry.name)
    return path


def upload(kubectl, archive):
    storage = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    claim = {
        "apiVersion": "v1",
        "kind": "PersistentVolumeClaim",
        "metadata": {"name": "programs"},
        "spec": storage,
    }
    spec = {
        "containers": [pools.container("sleep infinity", volumeMounts=[MOUNT])],
        "volumes": [VOLUME],
        "securityContext": {"fsGroup": 65532},
        "terminationGracePeriodSeconds": 0,
    }
    kubectl.wait("--for=create", "serviceaccount/default")
    kubectl.apply(claim, pod("upload", spec))
    kubectl.wait("--for=condition=Ready", "pod/upload")
    kubectl("cp", str(archive), "upload:/tmp/programs.tar")
    kubectl("exec", "upload", "--", "tar", "-xf", "/tmp/programs.tar", "-C", "/programs")
    kubectl("delete", "pod/upload")


def pod(name, spec):
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def pool(name, **spec):
    worker = {"name": "worker", "volumeMounts": [MOUNT]}
    return pools.pool(
        name,
        image=images.IMAGE,
        env=[PYTHON_PATH],
        concurrency=1,
        replicas={"min": 0, "max": 1},
        resources=settings.POD_REQUESTS,
        podTemplate={"spec": {"containers": [worker], "volumes": [VOLUME]}},
        **spec,
    )


def run_producer(kubectl, name, *command):
    """Run a program with the connection settings of the example Deployment, and return its log."""
    (deployment,) = examples.load("worker-deployment.yaml")
    spec = deployment["spec"]["template"]["spec"]
    spec["restartPolicy"] = "Never"
    spec["volumes"].append(VOLUME)
    (container,) = spec["containers"]
    container |= {"image": images.IMAGE, "command": command, "resources": settings.POD_REQUESTS}
    container["env"].append(PYTHON_PATH)
    container["volumeMounts"].append(MOUNT)
    del container["readinessProbe"], container["livenessProbe"]
    kubectl.apply(pod(name, spec))
    kubectl.wait("--for=jsonpath={.status.phase}=Succeeded", f"pod/{name}", timeout=WAIT_S)
    return kubectl("logs", name).strip()


def completed(kubectl, queue):
    return plugin.anvilmq(kubectl, f"job list --queue {queue} --state completed -o name").split()


def result(kubectl, job_id):
    return json.loads(plugin.anvilmq(kubectl, f"job wait {job_id}"))


def test_binding_has_a_tls_address(namespace):
    uri = base64.b64decode(namespace.get(BINDING)["data"]["uri"]).decode()
    assert uri == f"anvilmqs://anvilmq.{namespace.namespace}.svc:50051"


def test_node_producer_gets_a_result_from_a_python_pool(namespace):
    namespace.apply(pool("greetings", app="handlers:app"))
    node = ("env", "LD_LIBRARY_PATH=/programs/lib", "/programs/bin/node")
    log = run_producer(namespace, "node", *node, "/programs/producer.js")
    assert log == "Hello, Node.js!"


def test_celery_chain_runs_on_a_pool(namespace):
    namespace.apply(pool("celery", command=["anvilmq", "worker", "celery", "-A", "tasks"]))
    run_producer(namespace, "chain", "python", "-m", "tasks")
    wait_until(lambda: len(completed(namespace, "celery")) == 2, "both tasks have run", WAIT_S)
    results = {result(namespace, job_id) for job_id in completed(namespace, "celery")}
    assert results == {"6", "12"}


def test_plugin_gets_a_result_from_the_example_deployment(namespace):
    namespace.apply(*examples.worker(HANDLERS))
    namespace.wait_for_rollout(examples.WORKER)
    assert plugin.anvilmq(namespace, "add reports count -d [4,5,6] --wait") == "3"


def test_schedule_runs_its_pod(namespace):
    template = {"pod": {"spec": {"containers": [pools.container("echo swept")]}}}
    namespace.apply(
        resources.scheduler("sweep", schedule=None, everySeconds=20, jobTemplate=template)
    )
    wait_until(lambda: completed(namespace, "cronjob-sweep"), "a run has completed", WAIT_S)
    job_id = completed(namespace, "cronjob-sweep")[0]
    assert "swept" in plugin.anvilmq(namespace, f"job logs {job_id}")
