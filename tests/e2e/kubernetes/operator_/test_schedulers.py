"""Reconciliation of JobSchedulers."""

import pytest

from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.resources import BROKER, scheduler
from tests.e2e.kubernetes.waiting import wait_until

SCHEDULER = "jobscheduler/example"


def assert_no_more_writes(kubectl, kinds, *operators):
    snapshots = []
    for _ in range(2):
        for operator in operators:
            operator.wait_for_resync()
        snapshots.append(kubectl.list(kinds))
    assert snapshots[0] == snapshots[1]


def test_scheduler_gets_an_implicit_broker_and_fires_until_deleted(kubectl, start_operator, broker):
    start_operator(implicit_broker_seconds=5, resync_seconds=3600)
    kubectl.apply(scheduler(schedule=None, everySeconds=1))
    kubectl.wait_for_reason(SCHEDULER, "BrokerMissing")
    mark_broker_ready(kubectl)
    assert kubectl.get(BROKER)["metadata"]["labels"] == {"anvilmq.io/implicit": "true"}
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    assert kubectl.get(SCHEDULER)["status"]["nextScheduleTime"]
    wait_until(
        lambda: rpc.schedulers(broker)["example"].run_count >= 2, "the schedule has fired twice"
    )
    kubectl("delete", SCHEDULER)
    wait_until(lambda: not rpc.schedulers(broker), "the scheduler is deleted from the broker")


@pytest.mark.thorough
def test_kubectl_get_shows_the_schedule_and_readiness(kubectl, operator):
    kubectl.apply(scheduler(timeZone="Europe/Berlin", jitterSeconds=30, concurrencyPolicy="Forbid"))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    header, row = kubectl("get", SCHEDULER).splitlines()
    assert set(header.split()) >= {"NAME", "SCHEDULE", "SUSPEND", "LAST", "NEXT", "READY", "AGE"}
    assert row[header.index("SCHEDULE") :].startswith(scheduler()["spec"]["schedule"])
    assert row[header.index("READY") :].startswith("True")


def test_resync_writes_nothing_after_convergence(kubectl, operator):
    kubectl.apply(*(scheduler(f"idle-{number}") for number in range(20)))
    mark_broker_ready(kubectl)
    kubectl.wait("--for=condition=Ready", "jobschedulers", "--all")
    kubectl.wait("--for=jsonpath={.status.storage.capacity}", BROKER)
    assert_no_more_writes(
        kubectl, "broker,jobscheduler,statefulset,service,secret,serviceaccount,pvc", operator
    )


@pytest.mark.thorough
def test_invalid_schedule_stalls_until_it_is_corrected(kubectl, operator):
    kubectl.apply(scheduler(schedule="0 0 32 2 *"))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "InvalidSchedule", type="Stalled")
    kubectl.patch(SCHEDULER, {"spec": {"schedule": "0 0 1 2 *"}})
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    assert kubectl.condition(SCHEDULER, "Stalled")["reason"] == "OK"


@pytest.mark.thorough
def test_retained_scheduler_stays_in_the_broker_and_can_be_adopted(kubectl, operator, broker):
    kubectl.apply(scheduler(deletionPolicy="Retain", suspend=True))
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    kubectl("delete", SCHEDULER)
    wait_until(
        lambda: not rpc.schedulers(broker)["example"].owner.uid, "the scheduler has no owner"
    )
    kubectl.apply(scheduler())
    kubectl.wait_for_reason(SCHEDULER, "NameConflict", type="Stalled")
    kubectl("annotate", SCHEDULER, "anvilmq.io/adopt=true")
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    assert rpc.schedulers(broker)["example"].owner.uid == kubectl.get(SCHEDULER)["metadata"]["uid"]


@pytest.mark.thorough
def test_two_operators_converge_without_overwriting_each_other(kubectl, operator, start_operator):
    second = start_operator()
    kubectl.apply(scheduler())
    mark_broker_ready(kubectl)
    kubectl.wait_for_reason(SCHEDULER, "Applied")
    kubectl.patch(SCHEDULER, {"spec": {"schedule": "0 5 29 2 *"}})
    kubectl.wait("--for=jsonpath={.status.observedGeneration}=2", SCHEDULER)
    assert_no_more_writes(kubectl, "jobschedulers", operator, second)
