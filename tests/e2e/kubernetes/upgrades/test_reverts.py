"""A bad default, a bad runner image and a bad broker image each harm one of three namespaces, and a revert harms none."""

from contextlib import ExitStack

import pytest

from anvilmq.pods.handlers import MANAGED_POOL
from anvilmq_broker.store.db import migrations
from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images, lifecycle
from tools.cluster.commands import progress

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

FAULTY_TAG = "faulty"
FAULTY = f"{images.REPOSITORY}:{FAULTY_TAG}"
POOL = f"workerpool/{MANAGED_POOL}"
SHORT_TURNS = "--set=timers.upgradeTimeoutSeconds=30"
WAIT_S = 300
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
    """Provide three namespaces with a broker and a runner, in the order of their turns."""
    with ExitStack() as stack:
        namespaces = [stack.enter_context(temporary_namespace(pytestconfig)) for _ in range(3)]
        job = {"pod": {"spec": {"containers": [pools.container("true")]}}}
        for team in namespaces:
            team.apply(resources.broker(), resources.scheduler(schedule="0 2 29 2 *", jobTemplate=job))
        yield sorted(namespaces, key=lambda team: team.namespace)


def load_faulty_image(directory, namespace):
    """Build an image with one more migration. Its runner always crashes, and its broker does so in one namespace."""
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


def check_bad_default(teams):
    before = broker_pods(teams[1:])
    with chart.upgraded("--set=brokerDefaults.podTemplate.nodeSelector.pool=misspelled", SHORT_TURNS):
        wait_for_reasons(teams, BROKER, ["UpgradeFailed", "UpgradeStopped", "UpgradeStopped"])
        assert "Unschedulable" in teams[0].condition(BROKER)["message"]
    wait_for_reasons(teams, BROKER, ["Current"] * 3)
    wait_until_ready(teams)
    assert broker_pods(teams[1:]) == before


def check_bad_runner(teams):
    before = dict(zip(teams, runner_pods(teams), strict=True))

    def failed_teams():
        return [team for team in teams if upgrade_reason(team, POOL) == "UpgradeFailed"]

    with chart.upgraded(f"--set=image.tag={FAULTY_TAG}", SHORT_TURNS):
        wait_until(failed_teams, "a runner has failed its trial", WAIT_S)
        (failed,) = failed_teams()
        others = [team for team in teams if team != failed]
        wait_for_reasons(others, POOL, ["UpgradeStopped"] * 2)
        wait_until_ready([failed])  # It recovers without the revert.
    wait_for_reasons(teams, POOL, [None] * 3)
    assert runner_pods(others) == [before[team] for team in others]


def check_bad_broker(teams):
    with chart.upgraded(f"--set=brokerImage.tag={FAULTY_TAG}", SHORT_TURNS):
        wait_for_reasons(teams[2:], BROKER, ["UpgradeFailed"])
        wait_for_reasons(teams[:2], BROKER, ["Current"] * 2)
        assert "exited with code 3" in teams[2].condition(BROKER)["message"]
        migrated = broker_pods(teams[:2])
    wait_for_reasons(teams, BROKER, ["DatabaseTooNew", "DatabaseTooNew", "Current"])
    wait_until_ready(teams)
    assert broker_pods(teams[:2]) == migrated


@pytest.mark.timeout(1800)
def test_each_bad_change_harms_one_namespace_and_its_revert_none(teams, tmp_path):
    load_faulty_image(tmp_path, teams[2].namespace)
    wait_until_ready(teams)
    for check in (check_bad_default, check_bad_runner, check_bad_broker):
        progress(check.__name__)
        check(teams)
