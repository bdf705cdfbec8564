"""Schedulers converge after crashes, outages and dead connections."""

import time
from contextlib import closing

import pytest

from tests.e2e.kubernetes.operator_ import rpc
from tests.e2e.kubernetes.operator_.process import mark_broker_ready
from tests.e2e.kubernetes.operator_.proxy import Proxy
from tests.e2e.kubernetes.resources import scheduler
from tests.e2e.kubernetes.waiting import wait_until


def apply_schedulers(kubectl, *manifests):
    kubectl.apply(*manifests)
    mark_broker_ready(kubectl)
    kubectl.wait("--for=condition=Ready", "jobschedulers", "--all")


def test_operator_reconnects_a_silent_watch_and_catches_up(
    kubectl, credentials, start_operator, broker
):
    with closing(Proxy(credentials.api_server)) as proxy:
        start_operator(api_server=proxy.address, watch_timeout_seconds=3)
        apply_schedulers(kubectl, scheduler("first"))
        proxy.blackhole_open_connections()
        kubectl.apply(scheduler("missed"))
        kubectl.wait_for_reason("jobscheduler/missed", "Applied")
    assert set(rpc.schedulers(broker)) == {"first", "missed"}


def test_repeated_crashes_neither_lose_nor_duplicate_schedulers(kubectl, operator, broker):
    names = [f"edited-{number}" for number in range(10)]
    apply_schedulers(kubectl, scheduler("unchanged", schedule="0 0 1 1 *"))
    for minute, delay in enumerate((0.05, 0.2, 0.5, 1.0)):
        kubectl.apply(*(scheduler(name, schedule=f"{minute} 3 * * *") for name in names))
        time.sleep(delay)  # Interrupt reconciliation at a different point each time.
        operator.kill()
        operator.start()
    kubectl.wait("--for=jsonpath={.status.observedGeneration}=4", "jobscheduler", *names)
    kubectl.wait("--for=condition=Ready", "jobscheduler", *names)

    stored = rpc.schedulers(broker).values()
    expected = {"unchanged": "0 0 1 1 *"} | dict.fromkeys(names, "3 3 * * *")
    assert {entry.name: entry.spec.schedule.cron for entry in stored} == expected
    assert {entry.owner.uid for entry in stored} == {
        item["metadata"]["uid"] for item in kubectl.list("jobschedulers")
    }


@pytest.mark.thorough
def test_schedules_fire_while_the_operator_is_down(kubectl, operator, broker):
    apply_schedulers(kubectl, scheduler(schedule=None, everySeconds=1))
    operator.kill()
    before = rpc.schedulers(broker)["example"].run_count
    wait_until(
        lambda: rpc.schedulers(broker)["example"].run_count >= before + 3,
        "the schedule has fired three times",
    )


@pytest.mark.thorough
def test_changes_made_during_downtime_are_reconciled_on_restart(kubectl, operator, broker):
    apply_schedulers(kubectl, scheduler("edited"), scheduler("deleted"), scheduler("unchanged"))
    operator.kill()
    kubectl.apply(scheduler("edited", schedule="0 5 * * *"), scheduler("added"))
    kubectl("delete", "jobscheduler/deleted", "service/anvilmq")
    operator.start()
    kubectl.wait_for_reason("jobscheduler/added", "Applied")
    kubectl.wait("--for=create", "service/anvilmq")
    kubectl.wait("--for=jsonpath={.status.observedGeneration}=2", "jobscheduler/edited")
    wait_until(
        lambda: set(rpc.schedulers(broker)) == {"edited", "unchanged", "added"},
        "the orphan is deleted",
    )


@pytest.mark.thorough
def test_broker_outage_delays_new_schedulers_and_leaves_others_unchanged(kubectl, operator, broker):
    apply_schedulers(kubectl, scheduler("before"))
    operator.wait_for_resync()
    broker.kill_all()
    kubectl.apply(scheduler("during"))
    kubectl.wait_for_reason("jobscheduler/during", "BrokerNotReady")
    before = kubectl.get("jobscheduler/before")
    broker.start()
    kubectl.wait_for_reason("jobscheduler/during", "Applied")
    assert kubectl.get("jobscheduler/before") == before


@pytest.mark.thorough
def test_busy_operator_exits_cleanly_on_sigterm(kubectl, operator):
    kubectl.apply(*(scheduler(f"busy-{number}") for number in range(30)))
    assert operator.stop() == 0
