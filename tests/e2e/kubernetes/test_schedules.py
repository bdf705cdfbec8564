"""Apply the example JobScheduler and worker to an empty namespace, and check the jobs that the
worker completes.
"""

import itertools
import re
from datetime import datetime, timedelta

import pytest

from tests.e2e.kubernetes.resources import BROKER, CLAIM, POD, STATEFULSET
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart, examples
from tools.cluster.examples import SCHEDULER, WORKER
from tools.cluster.kubectl import Kubectl

pytestmark = pytest.mark.deployed


@pytest.fixture
def kubectl(kubectl: Kubectl) -> Kubectl:
    kubectl.apply(*examples.schedulers(), *examples.worker())
    kubectl.wait("--for=condition=Ready", SCHEDULER)
    kubectl.wait_for_rollout(WORKER)
    return kubectl


def ticks(kubectl: Kubectl, report_format: str) -> list[datetime]:
    """Return the scheduled times of the completed reports in this format, in order of
    completion.
    """
    log = kubectl("logs", WORKER, "--tail=-1")
    return [
        datetime.fromisoformat(tick)
        for tick in re.findall(rf"^done (\S+) {report_format}$", log, re.MULTILINE)
    ]


def wait_for_reports(kubectl: Kubectl, text: str, count: int = 1) -> None:
    kubectl.wait_for_log(WORKER, text, count)


def test_applied_scheduler_gets_a_broker_and_a_worker_pod_completes_its_jobs(
    kubectl: Kubectl,
) -> None:
    wait_for_reports(kubectl, "done ")
    broker = kubectl.get(BROKER)
    assert broker["metadata"]["labels"]["anvilmq.io/implicit"] == "true"
    assert kubectl.get(CLAIM)["status"]["phase"] == "Bound"
    kubectl.wait("--for=condition=Ready", BROKER, POD)
    assert kubectl.condition(SCHEDULER)["reason"] == "Applied"
    assert kubectl.get(SCHEDULER)["status"]["nextScheduleTime"]


@pytest.mark.thorough
def test_edit_applies_to_subsequent_jobs(kubectl: Kubectl) -> None:
    kubectl.patch(SCHEDULER, {"spec": {"jobTemplate": {"data": {"format": "html"}}}})
    wait_for_reports(kubectl, " html")
    assert kubectl.condition(SCHEDULER)["reason"] == "Applied"


@pytest.mark.thorough
def test_suspended_scheduler_creates_no_jobs_and_does_not_catch_up(kubectl: Kubectl) -> None:
    wait_for_reports(kubectl, " pdf")
    kubectl.patch(SCHEDULER, {"spec": {"suspend": True}})
    kubectl.wait("--for=condition=Suspended", SCHEDULER)
    first, *_ = examples.schedulers()
    other = {
        "everySeconds": 1,
        "jobTemplate": {**first["spec"]["jobTemplate"], "data": {"format": "other"}},
    }
    kubectl.apply({**first, "metadata": {"name": "other"}, "spec": other})
    wait_for_reports(kubectl, " other", count=6)
    kubectl.patch(
        SCHEDULER, {"spec": {"suspend": False, "jobTemplate": {"data": {"format": "txt"}}}}
    )
    wait_for_reports(kubectl, " txt")
    kubectl.wait("--for=condition=Suspended=False", SCHEDULER)
    pause = min(ticks(kubectl, "txt")) - max(ticks(kubectl, "pdf"))
    assert pause >= timedelta(seconds=6), "no job may be created for the suspended period"


@pytest.mark.thorough
def test_deleted_scheduler_is_removed_from_the_broker(kubectl: Kubectl) -> None:
    def listing() -> str:
        return kubectl("exec", WORKER, "--", "anvilmq", "schedule", "list", "-o", "json")

    assert "nightly-report" in listing()
    kubectl("delete", SCHEDULER)
    wait_until(
        lambda: "nightly-report" not in listing(), "the scheduler is deleted from the broker"
    )


@pytest.mark.exclusive
def test_jobs_continue_without_the_operator_and_edits_apply_when_it_returns(
    kubectl: Kubectl,
) -> None:
    chart.stop_operator()
    try:
        kubectl.patch(SCHEDULER, {"spec": {"jobTemplate": {"data": {"format": "csv"}}}})
        wait_for_reports(kubectl, " pdf", len(ticks(kubectl, "pdf")) + 2)
    finally:
        chart.start_operator()
    wait_for_reports(kubectl, " csv")


def test_schedule_survives_a_killed_broker_without_repeating_a_tick(kubectl: Kubectl) -> None:
    wait_for_reports(kubectl, "done ")
    before = kubectl.get(POD)["metadata"]["uid"]
    kubectl("delete", POD, "--grace-period=0", "--force")
    kubectl.wait_for_rollout(STATEFULSET)
    assert kubectl.get(POD)["metadata"]["uid"] != before
    wait_for_reports(kubectl, " pdf", len(ticks(kubectl, "pdf")) + 2)
    completed = ticks(kubectl, "pdf")
    assert all(earlier < later for earlier, later in itertools.pairwise(completed)), completed
