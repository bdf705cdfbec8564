"""A bad default, a bad runner image and a bad broker image each harm one of three namespaces, and a
revert harms none.

Argo CD installs a second operator from Git, which watches only these namespaces. The cluster's own
is stopped meanwhile.
"""

import shutil
from contextlib import ExitStack, contextmanager

import pytest
import yaml

from anvilmq_broker.store.db import migrations
from anvilmq_pods.handlers import MANAGED_POOL
from tests.e2e.kubernetes import plugin, pools, resources
from tests.e2e.kubernetes.argocd.application import Application
from tests.e2e.kubernetes.argocd.sites import BACKUP_SECRET, Bucket
from tests.e2e.kubernetes.backups import job_ids
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images, lifecycle
from tools.cluster.commands import progress

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

FAULTY_TAG = "faulty"
FAULTY = f"{images.REPOSITORY}:{FAULTY_TAG}"
POOL = f"workerpool/{MANAGED_POOL}"
CHANGES = "changes.yaml"
WAIT_S = 300
AFTER_MIGRATIONS = ["DatabaseTooNew", "DatabaseTooNew", "Current"]
DOCKERFILE = """\
ARG BASE
FROM ${BASE}
USER 0
COPY . /faults
RUN cp /faults/*.sql "$(python3 -c 'import anvilmq_broker; print(*anvilmq_broker.__path__)')/store/db/sqlite/migrations"
ENV PYTHONPATH=/faults
USER 65532:65532
"""
CRASHES = """\
import os, sys
if "anvilmq_operator.runner" in sys.orig_argv or os.environ.get("ANVILMQ_NAMESPACE") == {namespace!r}:
    os._exit(3)
"""


@pytest.fixture
def teams(cluster, pytestconfig):
    """Provide three namespaces, in the order of their turns."""
    chart.stop_operator()
    with ExitStack() as stack:
        stack.callback(chart.start_operator)
        namespaces = [stack.enter_context(temporary_namespace(pytestconfig)) for _ in range(3)]
        yield sorted(namespaces, key=lambda team: team.namespace)


@pytest.fixture
def app(argocd, kubectl, teams, tmp_path):
    """Provide the operator's Application, whose defaults back up every broker to S3."""
    bucket = Bucket(tmp_path)
    values = chart.values() | {
        "crds": {"install": False},
        "inlineHandlers": True,
        "watchNamespaces": [team.namespace for team in teams],
        "timers": {"upgradeTimeoutSeconds": 30},
    }
    values["brokerDefaults"]["backup"] = {"s3": bucket.location, "restoreFrom": "auto"}
    application = Application(
        argocd, "anvilmq-operator", tmp_path / "git", kubectl.namespace, heals=True
    )
    application.spec["source"]["helm"] = {
        "releaseName": chart.RELEASE,
        "valueFiles": ["cluster.yaml", CHANGES],
    }
    shutil.copytree(chart.DIRECTORY, application.directory, dirs_exist_ok=True)
    (application.directory / "cluster.yaml").write_text(yaml.safe_dump(values))
    (application.directory / CHANGES).write_text("{}")
    with bucket.served():
        application.commit()
        yield application
        application.delete(cascade=True)


@contextmanager
def committed(app, values):
    """Commit these values of the chart, and revert the commit afterwards."""
    (app.directory / CHANGES).write_text(yaml.safe_dump(values))
    app.commit()
    yield
    app.revert()
    app.wait_for("Synced", "Healthy")


def load_faulty_image(directory, namespace):
    """Build an image with one more migration. Its runner always crashes, and its broker does so in
    one namespace.
    """
    version = migrations.load("sqlite")[-1].version + 1
    (directory / f"{version:04}_later.sql").write_text("CREATE INDEX later ON jobs (id)\n")
    (directory / "sitecustomize.py").write_text(CRASHES.format(namespace=namespace))
    (directory / "Dockerfile").write_text(DOCKERFILE)
    engine = lifecycle.select_engine()
    engine.build("--tag", FAULTY, directory, base=images.IMAGE)
    engine.load_into_node(FAULTY)


def broker_pods(teams):
    return [team.get(POD)["metadata"]["uid"] for team in teams]


def runner_pods(teams):
    return [[pod["metadata"]["uid"] for pod in pools.workers(team, MANAGED_POOL)] for team in teams]


def upgrade_reason(team, resource):
    conditions = team.get(resource)["status"]["conditions"]
    return next((item["reason"] for item in conditions if item["type"] == "UpToDate"), None)


def wait_for_reasons(teams, resource, expected):
    def has_reasons():
        return [upgrade_reason(team, resource) for team in teams] == expected

    wait_until(has_reasons, f"{resource} reports {expected}", WAIT_S)


def wait_until_ready(teams):
    for team in teams:
        team.wait("--for=condition=Ready", BROKER, "jobscheduler/example", timeout=WAIT_S)
        team.wait("--for=condition=Ready", POOL, timeout=WAIT_S)


def check_pods_run(teams):
    for team in teams:
        plugin.run(team, f"schedule run example --wait --timeout {WAIT_S}s")


def check_bad_default(app, teams, usual_reasons):
    brokers_before = broker_pods(teams[1:])
    runners_before = runner_pods(teams)
    with committed(
        app, {"brokerDefaults": {"podTemplate": {"nodeSelector": {"pool": "misspelled"}}}}
    ):
        wait_for_reasons(teams[::2], BROKER, ["UpgradeFailed", "UpgradeStopped"])
        assert "Unschedulable" in teams[0].condition(BROKER)["message"]
        check_pods_run(teams[1:])
    wait_for_reasons(teams, BROKER, usual_reasons)
    wait_until_ready(teams)
    assert broker_pods(teams[1:]) == brokers_before
    assert runner_pods(teams) == runners_before


def check_bad_runner(app, teams):
    brokers_before = broker_pods(teams)
    runners_before = dict(zip(teams, runner_pods(teams), strict=True))

    def failed_teams():
        return [team for team in teams if upgrade_reason(team, POOL) == "UpgradeFailed"]

    with committed(app, {"image": {"tag": FAULTY_TAG}}):
        (failed,) = wait_until(failed_teams, "a runner has failed its trial", WAIT_S)
        others = [team for team in teams if team != failed]
        wait_for_reasons(others, POOL, ["UpgradeStopped"] * 2)
        check_pods_run(teams)  # The failed runner recovers without the revert.
    wait_for_reasons(teams, POOL, ["Current"] * 3)
    wait_until_ready(teams)
    assert runner_pods(others) == [runners_before[team] for team in others]
    assert broker_pods(teams) == brokers_before


def check_bad_broker(app, teams):
    with committed(app, {"brokerImage": {"tag": FAULTY_TAG}}):
        wait_for_reasons(teams, BROKER, ["Current", "Current", "UpgradeFailed"])
        wait_until(
            lambda: "exited with code 3" in teams[2].condition(BROKER)["message"],
            "the crash is reported",
        )
        for team in teams[:2]:
            assert team.get(BROKER)["status"]["imageChanges"][0]["backup"].endswith(
                "-before-upgrade.db"
            )
        migrated = broker_pods(teams[:2])
    wait_for_reasons(teams, BROKER, AFTER_MIGRATIONS)
    wait_until_ready(teams)
    assert broker_pods(teams[:2]) == migrated


@pytest.mark.timeout(1800)
def test_each_bad_change_harms_one_namespace_and_its_revert_none(app, teams, tmp_path_factory):
    job = {"pod": {"spec": {"containers": [pools.container("true")]}}}
    for team in teams:
        team.apply(BACKUP_SECRET, resources.broker(), resources.scheduler(jobTemplate=job))
    load_faulty_image(tmp_path_factory.mktemp("image"), teams[2].namespace)
    for team in teams:
        team.wait("--for=create", POOL)
    wait_until_ready(teams)
    stored_jobs = [{plugin.anvilmq(team, "add reports announce")} for team in teams]

    progress("A misspelled node selector")
    check_bad_default(app, teams, ["Current"] * 3)
    progress("A broker image that migrates two databases, and crashes on the third")
    check_bad_broker(app, teams)
    progress("A runner image that crashes")
    check_bad_runner(app, teams)
    progress("A misspelled node selector, after the migrations")
    check_bad_default(app, teams, AFTER_MIGRATIONS)

    check_pods_run(teams)
    assert [job_ids(team) for team in teams] == stored_jobs
