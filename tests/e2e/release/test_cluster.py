"""Each documented way to install AnvilMQ runs a scheduled job on a kind cluster that has no
operator or CRDs.
"""

import base64
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

import httpx
import pytest
import yaml

from tests.e2e.docs import readme, snippets
from tests.e2e.images import registry
from tests.e2e.kubernetes import tutorial
from tests.e2e.kubernetes.http_api import forwarded_api
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.resources import ADMIN, BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import free_ports
from tools import release
from tools.cluster import chart, images, lifecycle, settings
from tools.cluster.commands import run
from tools.cluster.kubectl import Kubectl

GUIDE = snippets.read("docs/howto/install-on-kubernetes.md")
(FROM_RELEASE,) = [block.text.splitlines() for block in GUIDE if "kind load" in block.text]
LOAD_IMAGE, INSTALL_OPERATOR, _ = FROM_RELEASE
(INSTALL_PLUGIN,) = [block.text for block in GUIDE if "whl)[dashboard]" in block.text]
_, INSTALL_FROM_CLONE, *INSTALL_PLUGIN_FROM_CLONE = snippets.read(tutorial.PAGE)[
    0
].text.splitlines()
pytestmark = pytest.mark.timeout(1800)


@pytest.fixture(scope="session", autouse=True)
def tutorial_directory(tmp_path_factory):
    """Install the plugin before the tests enter the cluster's network, which may have no route to
    PyPI.
    """
    directory = shutil.copytree(release.DIST, tmp_path_factory.mktemp("tutorial") / "downloads")
    # The second is for pipelines.
    commands = [INSTALL_PLUGIN, 'pip install "$(ls anvilmq-*.whl)[local]" pytest']
    install_plugin(commands, directory, directory / ".venv")
    return directory


@pytest.fixture(scope="session", autouse=True)
def programs_from_clone(tmp_path_factory):
    """Install the plugin as the tutorial does, before the tests enter the cluster's network."""
    environment = tmp_path_factory.mktemp("clone") / ".venv"
    install_plugin(INSTALL_PLUGIN_FROM_CLONE, settings.ROOT, environment)
    return environment / "bin"


def install_plugin(commands, directory, environment):
    """Run the manual's commands in a directory, with a virtual environment outside of `~`."""
    script = "\n".join(commands).replace("~/.venvs/anvilmq", str(environment))
    subprocess.run(["bash", "-ec", script], cwd=directory, check=True)


@pytest.fixture(scope="module")
def engine():
    with lifecycle.running():
        try:
            yield lifecycle.select_engine()
        finally:
            chart.install()


@pytest.fixture
def kubectl(engine):
    """Provide the default namespace of a cluster without AnvilMQ."""
    uninstall()
    yield Kubectl("default")
    uninstall()


def uninstall():
    kubectl = Kubectl("default")
    kubectl("delete", "--filename=crds", "--ignore-not-found")
    run("helm", "uninstall", chart.RELEASE, f"--namespace={chart.NAMESPACE}", "--ignore-not-found")
    Kubectl()("delete", f"--filename={release.MANIFEST}", "--ignore-not-found")
    kubectl("delete", "pods,pvc,secrets", "--all")


def assert_scheduled_job_runs(kubectl, image):
    kubectl.wait("--for=condition=RunsHealthy", "jobscheduler/hello", timeout=300)
    assert "Hello from AnvilMQ" in kubectl("logs", "--selector=anvilmq.io/job-id")
    assert kubectl.get("broker/default")["status"]["image"].startswith(image)


def assert_minimal_worker_runs(engine, kubectl, base, directory):
    directory.mkdir()
    for block in GUIDE:
        if block.title:
            (directory / block.title).write_text(
                block.text.replace("registry.example.com/team", "localhost")
            )
    engine.build("--tag=localhost/reports:1", directory, base=base)
    engine.load_into_node("localhost/reports:1")
    kubectl("apply", f"--filename={directory / 'pool.yaml'}")
    plugin = Path(sys.executable).with_name("kubectl-anvilmq")
    assert "report.csv" in run(
        plugin, "add", "reports", "report", '--data={"format": "csv"}', "--wait", timeout=180
    )


def start_run(kubectl, directory):
    """Start the pipeline `count.yaml` with curl, once the dashboard's pod has connected to the
    broker.
    """
    token = base64.b64decode(kubectl.get(ADMIN)["data"]["token"]).decode()
    (port,) = free_ports(1)
    url, headers = f"http://127.0.0.1:{port}", {"Authorization": f"Bearer {token}"}

    def is_connected():
        return (
            httpx.get(
                f"{url}/api/v1/jobs/none", headers=headers, trust_env=False, timeout=60
            ).status_code
            != 503
        )

    with forwarded_api(kubectl, port):
        wait_until(is_connected, "the API reaches the broker", 300)
        return readme.start_run(directory, url, token)


def install_from_checkout(engine, *args, **variables):
    flags = [*engine.build_flags(), f"--build-arg=BASE={engine.base_image()}"]
    environment = (
        engine.environment()
        | {"ENGINE": engine.program, "BUILD_FLAGS": " ".join(flags)}
        | variables
    )
    output = run(INSTALL_FROM_CLONE, *args, env=environment)
    assert f"in context 'kind-{settings.CLUSTER_NAME}'" in output.splitlines()[0]


def test_release_files_alone_run_a_job_in_three_commands(engine, kubectl, tmp_path):
    downloads = shutil.copytree(release.DIST, tmp_path / "downloads")
    assert len(FROM_RELEASE) <= 3
    environment = engine.environment() | {"KIND_CLUSTER_NAME": settings.CLUSTER_NAME}
    for command in FROM_RELEASE:
        subprocess.run(["bash", "-c", command], cwd=downloads, env=environment, check=True)
    assert_scheduled_job_runs(
        kubectl,
        kubectl.get("jobscheduler/hello")["spec"]["jobTemplate"]["pod"]["spec"]["containers"][0][
            "image"
        ],
    )


@pytest.mark.parametrize(
    "follow",
    [tutorial.follow, partial(tutorial.run_page, tutorial.PIPELINE_PAGE)],
    ids=["schedule", "pipeline"],
)
def test_tutorial_works_with_the_release_files_alone(engine, kubectl, tutorial_directory, follow):
    environment = engine.environment() | {"KIND_CLUSTER_NAME": settings.CLUSTER_NAME}
    for command in (LOAD_IMAGE, INSTALL_OPERATOR):
        subprocess.run(["bash", "-c", command], cwd=tutorial_directory, env=environment, check=True)
    follow(tutorial_directory, kubectl.namespace, images.STOCK, tutorial_directory / ".venv/bin")


def test_tutorial_works_from_a_clone(engine, kubectl, programs_from_clone, tmp_path):
    install_from_checkout(engine)
    tutorial.follow(tmp_path, kubectl.namespace, images.STOCK, programs_from_clone)


def test_release_files_alone_start_a_run_with_curl_and_report_its_failure(
    engine, kubectl, tmp_path
):
    """Notices need a value of the chart, so this installs the chart instead of install.yaml."""
    downloads = shutil.copytree(release.DIST, tmp_path / "downloads")
    (downloads / "values.yaml").write_text("notices: {secretName: chat}\n")
    (install_chart,) = [
        block.text for block in GUIDE if "helm install anvilmq anvilmq-chart-" in block.text
    ]
    (broker,) = [
        block.text for block in snippets.read("docs/howto/http.md") if "kind: Broker" in block.text
    ]
    template = readme.template()
    pod = template["spec"]["podDefaults"]["spec"]
    # Unlike BusyBox, the stock image does not run as root.
    pod["containers"][0]["image"], pod["securityContext"] = images.STOCK, {"fsGroup": 1000}
    check = template["spec"]["steps"][1]["job"]
    check["maxAttempts"] = 1
    check["pod"]["spec"]["containers"][0]["args"] = ['echo "$ROWS rows are too few"; exit 1']
    environment = engine.environment() | {"KIND_CLUSTER_NAME": settings.CLUSTER_NAME}

    with Receiver() as chat:
        system = Kubectl(chart.NAMESPACE)
        system("create", "namespace", chart.NAMESPACE)
        system("create", "secret", "generic", "chat", f"--from-literal=url={chat.url('/hook')}")
        for command in (LOAD_IMAGE, install_chart):
            subprocess.run(["bash", "-c", command], cwd=downloads, env=environment, check=True)
        system.wait_for_rollout(chart.OPERATOR)
        kubectl.apply(yaml.safe_load(broker), template)
        kubectl.wait("--for=condition=Ready", BROKER, "flowtemplate/count", timeout=300)
        run_id = start_run(kubectl, downloads)
        wait_until(lambda: chat.notices(kubectl.namespace), "a notice arrives", 300)

    ((_, notice),) = chat.notices(kubectl.namespace)
    changes = [
        (one["kind"], one["name"], one["reason"], one.get("flowId")) for one in notice["changes"]
    ]
    assert changes == [("FlowTemplate", "count", "child_failed", run_id)]
    assert f"`kubectl anvilmq flow get {run_id} -n {kubectl.namespace}`" in notice["text"]
    assert "1000 rows are too few" in kubectl("logs", "--selector=anvilmq.io/step=check")


def test_script_installs_without_a_registry_and_upgrades_through_one(engine, kubectl, tmp_path):
    """The node reads the registry on its own loopback interface, which needs no TLS. Serving it
    there needs root.
    """
    install_from_checkout(engine, "--set=brokerDefaults.storage.size=2Gi", TAG="loaded")
    example = (settings.ROOT / "examples/kubernetes/hello.yaml").read_text()
    kubectl(
        "apply", "--filename=-", stdin=example.replace("busybox:1.37", "localhost/anvilmq:loaded")
    )
    assert_scheduled_job_runs(kubectl, "localhost/anvilmq:loaded")
    assert_minimal_worker_runs(engine, kubectl, "localhost/anvilmq:loaded", tmp_path / "worker")

    node = engine(
        "inspect", "--format={{.State.Pid}}", f"{settings.CLUSTER_NAME}-control-plane"
    ).strip()
    with registry.serve(tmp_path) as api:
        host = api.base_url.netloc.decode()
        (tmp_path / "registries.conf").write_text(
            f'[[registry]]\nlocation = "{host}"\ninsecure = true\n'
        )
        command = [
            "nsenter",
            f"--target={node}",
            "--net",
            registry.find_binary(),
            "serve",
            tmp_path / "config.yml",
        ]
        with subprocess.Popen(command) as mirror:
            try:
                install_from_checkout(
                    engine, host, CONTAINERS_REGISTRIES_CONF=str(tmp_path / "registries.conf")
                )
                tag = min(api.get("anvilmq/tags/list").json()["tags"], key=len)
                kubectl.wait(
                    f"--for=jsonpath={{.status.image}}={host}/anvilmq:{tag}", "broker/default"
                )
                kubectl.wait_for_rollout("statefulset/anvilmq")
            finally:
                mirror.kill()
    assert tag.startswith(f"{release.VERSION}-")
    assert "size: 2Gi" in run(
        "helm", "get", "values", chart.RELEASE, f"--namespace={chart.NAMESPACE}"
    )
