"""The guide "Migrate from Argo Workflows" and its examples, with stand-in images."""

import asyncio
import base64
import json
import re

import pytest
import yaml

from anvilmq import errors
from anvilmq_manifests.pod_references import RESERVED
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.resources import ADMIN
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import seaweedfs
from tests.support.broker_process import free_ports
from tools.cluster import images, lifecycle, settings

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
DIRECTORY = settings.ROOT / "examples/migration"
STAND_INS = {
    "busybox:1.37": images.STOCK,
    "registry.example.com/builders/go:1": images.STOCK,
    "registry.example.com/builders/*": images.STOCK.partition(":")[0] + ":*",
    "registry.example.com/postgres:18": images.POSTGRES,
    "registry.example.com/shop/tests:1": images.POSTGRES,
    "registry.example.com/boto3:1": images.IMAGE,
}


def parse(text):
    for image, stand_in in STAND_INS.items():
        text = text.replace(image, stand_in)
    return yaml.safe_load(text)


def example(name):
    return parse((DIRECTORY / f"{name}.yaml").read_text())


def install(kubectl, manifest):
    kubectl.apply(manifest)
    kubectl.wait_for_reason(f"flowtemplate/{manifest['metadata']['name']}", "Applied")
    assert not kubectl.get(f"flowtemplate/{manifest['metadata']['name']}")["status"].get("warnings")


def secret(name, **values):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": values}


def run(app, name, **params):
    return asyncio.run(app.run_template(name, params)).result_sync(timeout=pools.WAIT)


@pytest.fixture(scope="session", autouse=True)
def _postgres_image():
    """The build downloads packages, so it must run before pytest enters the cluster's network."""
    images.build_postgres(lifecycle.select_engine())


@pytest.fixture(scope="module")
def app(shared):
    pools.allow_any_pod(shared)
    shared.apply(secret("push-eu", ACCOUNT="europe"), secret("push-private", ACCOUNT="private"))
    install(shared, example("build"))
    with pools.connected(shared) as connected:
        yield connected


@pytest.fixture(scope="module")
def arch(shared):
    return shared(
        "get", "nodes", "--output=jsonpath={.items[0].status.nodeInfo.architecture}"
    ).strip()


def test_build_chooses_its_image_node_and_secret(shared, app, arch):
    detected = {"builder": images.STOCK, "version": "1.10", "modules": 3}
    assert run(app, "build", arch=arch) == {"detected": detected, "built": [{"account": "europe"}]}
    (pod,) = shared.list("pods", "anvilmq.io/handler=build-build")
    assert pod["spec"]["nodeSelector"] == {"kubernetes.io/arch": arch}
    assert pod["spec"]["containers"][0]["image"] == images.STOCK
    assert (
        shared("logs", "--selector=anvilmq.io/handler=build-detect").splitlines()[-1]
        == "+ rm -f /tmp/lock"
    )


@pytest.fixture(scope="module")
def producer(shared, app):
    """Provide an app whose token may only add jobs."""
    tokens = base64.b64decode(shared.get(ADMIN)["data"]["tokens.yaml"]).decode()
    tokens += "- {name: producer, token: only-adds-jobs, scopes: [{scope: produce}]}\n"
    shared.patch(ADMIN, {"stringData": {"tokens.yaml": tokens}})
    with pools.connected(shared, token="only-adds-jobs") as connected:

        def is_accepted():
            try:
                return asyncio.run(connected.ref("unused", "probe").add(None))
            except errors.Unauthenticated:
                return False

        wait_until(is_accepted, "the broker has loaded the token", 240)
        yield connected


def add_step(producer, builder, arch, region):
    """Add the job of the step `build` with a handwritten payload, and return its result."""
    values = {"$(steps.detect.result.builder)": builder, "$(params.arch)": arch, "$(item)": region}
    handle = asyncio.run(producer.ref("flowtemplate-build", "build/build").add({RESERVED: values}))
    return handle.result_sync(timeout=pools.WAIT)


def test_token_that_only_adds_jobs_can_choose_a_name_in_the_lists(producer, arch):
    assert add_step(producer, images.STOCK, arch, "eu") == {"account": "europe"}


@pytest.mark.parametrize(
    ("list_name", "choice"),
    [
        ("images", {"builder": images.IMAGE}),
        ("nodes", {"arch": "gpu"}),
        ("secrets", {"region": "private"}),
    ],
)
def test_token_that_only_adds_jobs_cannot_choose_a_name_outside_the_lists(
    shared, producer, arch, list_name, choice
):
    """In the run, the image comes from a result, the node from a parameter and the Secret from an
    item.
    """

    def jobs():
        return {
            job["metadata"]["name"] for job in shared.list("jobs", "anvilmq.io/handler=build-build")
        }

    before, names = jobs(), {"builder": images.STOCK, "arch": arch, "region": "eu"} | choice
    message = rf"is not in allowedNames\.{list_name}"
    with pytest.raises(errors.JobFailed, match=message):
        run(
            producer,
            "build",
            builder=names["builder"],
            arch=names["arch"],
            regions=[names["region"]],
        )
    with pytest.raises(errors.JobFailed, match=message):
        add_step(producer, **names)
    assert jobs() <= before


@pytest.mark.usefixtures("app")
def test_user_who_only_edits_templates_cannot_change_the_lists(shared):
    shared("create", "role", "editor", "--verb=get,patch", "--resource=flowtemplates")
    shared("create", "rolebinding", "editor", "--role=editor", "--user=editor")

    def edit(change):
        options = (
            "--type=merge",
            f"--patch={json.dumps(change)}",
            "--as=editor",
            "--dry-run=server",
        )
        return shared.run("patch", "flowtemplate/build", *options)

    wait_until(
        lambda: not edit({"metadata": {"labels": {"team": "a"}}}).returncode, "the role applies"
    )
    assert (
        "permission to create workerpools"
        in edit({"spec": {"allowedNames": {"secrets": ["*"]}}}).stderr
    )


def test_pipeline_in_the_guide(shared, app):
    guide = (settings.ROOT / "docs/howto/migrate-from-argo-workflows.md").read_text()
    _, ported, *_ = re.findall(r"(?s)```yaml\n(.*?)```", guide)
    install(shared, parse(ported))
    assert run(app, "import", day="mon") == {"load": [None, None]}
    lines = shared("logs", "--selector=anvilmq.io/handler=import-load").splitlines()
    assert sorted(lines) == ["loading mon/a.csv", "loading mon/b.csv"]


def test_object_storage(shared, app, tmp_path):
    host, (port, tls_port) = lifecycle.select_engine().host_address(), free_ports(2)
    variables = seaweedfs.environment(port) | {
        "AWS_ENDPOINT_URL": f"http://{host}:{port}",
        "no_proxy": host,
    }
    shared.apply(secret("object-storage", **variables))
    install(shared, example("object-storage"))
    with seaweedfs.serve(tmp_path, port, tls_port, host) as client:
        client.put_object(Bucket=seaweedfs.BUCKET, Key="names.txt", Body=b"b\nc\na\n")
        run(app, "object-storage", bucket=seaweedfs.BUCKET, key="names.txt")
        assert (
            client.get_object(Bucket=seaweedfs.BUCKET, Key="sorted/names.txt")["Body"].read()
            == b"a\nb\nc\n"
        )


def test_database_sidecar_is_ready_before_its_step_and_stops_after_it(shared, app):
    lifecycle.select_engine().load_into_node(images.POSTGRES)
    manifest = example("database-sidecar")
    job = manifest["spec"]["steps"][0]["job"]
    # psql connects only once, so the step fails if it starts before the server accepts connections.
    query = "CREATE TABLE orders AS SELECT generate_series(1, 3); SELECT count(*) FROM orders"
    job["pod"]["spec"]["containers"][0]["command"] = ["psql", "$(DATABASE_URL)", "-qAtc", query]
    job |= {"maxAttempts": 1, "resultFrom": "LastLine"}
    install(shared, manifest)
    assert run(app, "database-sidecar") == {"test": 3}
    log = shared(
        "logs", "--selector=anvilmq.io/handler=database-sidecar-test", "--container=database"
    )
    assert "database system is shut down" in log


def test_either_branch_is_enough_and_the_flow_fails_without_both(shared, app):
    install(shared, example("either-branch"))
    assert run(app, "either-branch") == "completed"
    with pytest.raises(errors.JobFailed, match="step 'give-up' failed"):
        run(app, "either-branch", mirrorExitCode=1)


@pytest.mark.parametrize("team", ["shop", "billing"])
def test_shared_template(shared, app, team):
    manifest = parse(shared("kustomize", str(DIRECTORY / "shared-templates" / team)))
    assert manifest["metadata"].pop("namespace") == team
    manifest["metadata"]["name"] += f"-{team}"
    install(shared, manifest)
    assert run(app, f"greet-{team}") == f"hello {team}"
