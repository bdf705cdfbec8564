"""A new default image reaches six namespaces in turns."""

from contextlib import ExitStack

import pytest

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.resources import BROKER, POD, STATEFULSET
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, images, lifecycle
from tools.cluster.commands import progress
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

SCHEDULER = "jobscheduler/example"
CRASHING = f"{images.REPOSITORY}:crashing"
WAIT_S = 400


@pytest.fixture
def _crashing_image(cluster, tmp_path):
    (tmp_path / "Dockerfile").write_text('ARG BASE\nFROM ${BASE}\nENTRYPOINT ["false"]\n')
    engine = lifecycle.select_engine()
    engine.build("--tag", CRASHING, tmp_path, base=images.STOCK)
    engine.load_into_node(CRASHING)


def image_flag(image):
    repository, _, tag = image.rpartition(":")
    return f"--set=brokerImage.repository={repository},brokerImage.tag={tag}"


def having(teams, image):
    """Return the namespaces whose StatefulSet has this image, from a single list."""
    workloads = Kubectl()(
        "get", "statefulsets", "--all-namespaces", "--no-headers", "--output=wide"
    ).splitlines()
    namespaces = {line.split()[0] for line in workloads if line.split()[-1] == image}
    return [team for team in teams if team.namespace in namespaces]


def pod_ids(teams):
    return [team.get(POD)["metadata"]["uid"] for team in teams]


def has_crashed(team):
    pod = team.get(POD)
    restarts = sum(status["restartCount"] for status in pod["status"].get("containerStatuses", ()))
    return pod["spec"]["containers"][0]["image"] == CRASHING and restarts > 0


def wait_for_success_after(team, time):
    def last_success():
        return team.get(SCHEDULER).get("status", {}).get("lastSuccessfulTime", "")

    wait_until(
        lambda: last_success() > time, f"a scheduled pod completes in {team.namespace}", WAIT_S
    )


def wait_for_turn(team, image):
    """Wait until the broker's turn with this image has succeeded, and return the time of that."""
    team.wait(f"--for=jsonpath={{.status.upgrade.image}}={image}", BROKER, timeout=WAIT_S)
    team.wait("--for=jsonpath={.status.upgrade.phase}=Succeeded", BROKER, timeout=WAIT_S)
    assert team.get(POD)["spec"]["containers"][0]["image"] == image
    return team.get(BROKER)["status"]["upgrade"]["time"]


@pytest.mark.timeout(2400)
@pytest.mark.usefixtures("_crashing_image")
def test_crashing_image_stops_one_broker_and_a_good_one_reaches_all(cluster, pytestconfig):
    with ExitStack() as namespaces:
        teams = [namespaces.enter_context(temporary_namespace(pytestconfig)) for _ in range(6)]
        job = {"pod": {"spec": {"containers": [pools.container("true")]}}}
        for team in teams:
            team.apply(
                resources.broker(),
                resources.scheduler(schedule=None, everySeconds=30, jobTemplate=job),
            )
        for team in teams:
            team.wait("--for=condition=Ready", BROKER, SCHEDULER, timeout=WAIT_S)
        original_ids = dict(zip(teams, pod_ids(teams), strict=True))

        progress("Upgrading to an image that exits at once")
        with chart.upgraded(image_flag(CRASHING), "--set=timers.upgradeTimeoutSeconds=30"):
            wait_until(lambda: having(teams, CRASHING), "a broker gets the image", WAIT_S)
            (first,) = having(teams, CRASHING)
            others = [team for team in teams if team != first]
            first.wait_for_reason(BROKER, "UpgradeFailed", type="UpToDate")
            failed_at = first.get(BROKER)["status"]["upgrade"]["time"]
            for team in others:
                team.wait_for_reason(BROKER, "UpgradeStopped", type="UpToDate")
                wait_for_success_after(team, failed_at)
            wait_until(lambda: has_crashed(first), "the broker is in a crash loop", WAIT_S)
            assert first.condition(BROKER)["status"] == "False"
            assert having(teams, CRASHING) == [first]

        progress("The previous image is the default again")
        recovered_at = wait_for_turn(first, images.IMAGE)
        wait_for_success_after(first, recovered_at)
        assert pod_ids(others) == [original_ids[team] for team in others]

        progress("Upgrading to a good image")
        generations = [team.get(STATEFULSET)["metadata"]["generation"] for team in teams]
        with chart.upgraded(image_flag(images.UPGRADE_IMAGE), "--set=maxConcurrentUpgrades=2"):
            wait_until(
                lambda: len(having(teams, images.UPGRADE_IMAGE)) >= 2,
                "the first turn has succeeded",
                WAIT_S,
            )
            selector = f"--selector={chart.OPERATOR_SELECTOR}"
            Kubectl(chart.NAMESPACE)("delete", "pod", selector, "--force", "--grace-period=0")
            assert len(having(teams, images.UPGRADE_IMAGE)) < len(teams)
            for team in teams:
                wait_for_turn(team, images.UPGRADE_IMAGE)
            assert [
                team.get(STATEFULSET)["metadata"]["generation"] - 1 for team in teams
            ] == generations
            namespaces.close()  # Otherwise, restoring the chart would upgrade them again.
