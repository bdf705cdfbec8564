"""The judge of the campaign's recoveries accepts an excuse only with all of its evidence.

Each test starts from an excused history, and plants one fault in it. The Unix clock and the
monotonic clock have the same values here.
"""

from collections import defaultdict
from datetime import UTC, datetime
from types import SimpleNamespace

import pytest

from anvilmq_broker.domain import ids
from bench.pod_scale.node import JOB_NAME, Container, Program
from tests.e2e.campaign.manifests import Step, Template
from tests.e2e.campaign.record import Pod
from tests.e2e.campaign.recovery import promise
from tests.e2e.campaign.recovery.repository import Origin, Run
from tests.support.effects import Fault

TEMPLATE = Template("payout", "node", {}, [Step("s0", {}, {})])
FIRST_FLOW = ids.encode(10_000, 1)
SECOND_FLOW = ids.encode(60_000, 2)
HOLD = "resume the broker; schedules then catch up on their ticks since the restore"


def resource(condition_type, reason, *, message="", spec=None, **status):
    condition = {
        "type": condition_type,
        "status": str(reason == "Succeeded"),
        "reason": reason,
        "message": message,
        "observedGeneration": 1,
    }
    return {
        "metadata": {"uid": "uid", "generation": 1},
        "spec": spec or {},
        "status": status | {"conditions": [condition]},
    }


def scheduler(reason, *, suspend):
    return resource("Ready", reason, spec={"suspend": suspend})


class History:
    def __init__(self):
        self.evidence = promise.Evidence()
        self.pods = []
        self.versions = defaultdict(list)
        self.live = {"flowruns": {}}
        self._runs = []

    def add_pod(self, position, at, **variables):
        """Record a pod that succeeded. `variables` omit the prefix ANVILMQ_JOB_."""
        variables |= {"ID": f"job-{at}", "QUEUE": "work", "ATTEMPT": "1", "MAX_ATTEMPTS": "1"}
        environment = {f"ANVILMQ_JOB_{name}": value for name, value in variables.items()}
        environment |= {"POSITION": position, "TIME_LIMIT": "none"}
        env = [{"name": name, "value": value} for name, value in environment.items()]
        manifest = {
            "metadata": {"name": f"pod-{at}", "labels": {JOB_NAME: f"job-{at}"}},
            "spec": {"containers": [{"env": env}]},
        }
        container = Container(manifest, Program(1), started_at=at, ended_at=at + 1, exit_code=0)
        self.pods.append(Pod(container))

    def add_run(self, origin, reason, flow_id):
        name = f"{origin.name.lower()}-0"
        self._runs.append(Run(name, TEMPLATE, origin, created_at=10))
        self.live["flowruns"][name] = resource("Succeeded", reason, flowId=flow_id)
        self.versions[name].append((10, self.live["flowruns"][name]))

    def add_restore(self, *, backup_at=5, at=100, accepted=(), shown="restored from a.db"):
        backup = promise.Backup("a.db", backup_at, frozenset(), frozenset(accepted))
        self.evidence.restores.append(promise.Restore(backup, at, at, at + 5, shown))

    def faults(self):
        repository = SimpleNamespace(runs=self._runs, schedulers=[])
        violations, _ = promise.judge(self, repository, self.evidence)
        return [violation.fault for violation in violations]


def interrupted_step(*, at=30, prefix="kept-0/", finished=(), shown="retry it", starts=(20, 40)):
    history = History()
    history.evidence.interruptions.append(
        promise.Interruption(at, prefix, frozenset(finished), shown)
    )
    for started_at in starts:
        history.add_pod("kept-0/s0", started_at, FLOW_ID=FIRST_FLOW)
    return history


def test_interrupted_step_may_repeat():
    assert interrupted_step().faults() == []


@pytest.mark.parametrize(
    "planted",
    [
        pytest.param({"finished": ["kept-0/s0"]}, id="the broker knew of its success"),
        pytest.param({"prefix": "kept-1/"}, id="another run was interrupted"),
        pytest.param({"at": 15}, id="it started after the interruption"),
        pytest.param({"at": 45}, id="it repeated before the interruption"),
        pytest.param({"starts": (20, 40, 50)}, id="it repeated twice"),
        pytest.param({"shown": ""}, id="the user was not told"),
    ],
)
def test_interruption_excuses_no_other_repeat(planted):
    assert interrupted_step(**planted).faults() == [Fault.REPEATED]


def cancelled_run(*, reason="Cancelled", recreations=(20,), is_restored=True, **restore):
    history = History()
    history.add_run(Origin.KEPT, reason, FIRST_FLOW)
    history.evidence.recreations += recreations
    if is_restored:
        history.add_restore(**restore)
    return history


def test_deleted_run_may_stay_cancelled_if_a_restore_has_lost_its_flow():
    assert cancelled_run().faults() == []


@pytest.mark.parametrize(
    "planted",
    [
        pytest.param({"accepted": [FIRST_FLOW]}, id="the backup has its flow"),
        pytest.param({"is_restored": False}, id="nothing was restored"),
        pytest.param({"at": 8}, id="it is newer than the restore"),
        pytest.param({"recreations": ()}, id="nobody deleted it"),
        pytest.param({"reason": "Failed"}, id="it failed"),
        pytest.param({"shown": ""}, id="the user was not told"),
    ],
)
def test_restore_excuses_no_other_unfinished_run(planted):
    assert cancelled_run(**planted).faults() == [Fault.MISSING]


@pytest.mark.parametrize(
    ("origin", "recreations", "faults"),
    [
        (Origin.GIT, [50], [Fault.REPEATED]),
        (Origin.AGAIN, [50], []),
        (Origin.GIT, [], [Fault.REPEATED]),
        (Origin.KEPT, [50], [Fault.REPEATED]),
    ],
)
def test_only_a_run_with_the_policy_run_again_may_start_another_flow(origin, recreations, faults):
    history = History()
    history.add_run(origin, "Succeeded", SECOND_FLOW)
    history.evidence.recreations += recreations
    position = f"{origin.name.lower()}-0/s0"
    history.add_pod(position, 20, FLOW_ID=FIRST_FLOW)
    history.add_pod(position, 70, FLOW_ID=SECOND_FLOW)
    assert history.faults() == faults


def lost_suspension(
    *,
    tick_at=110,
    pod_at=130,
    recreated_as="BrokerNotReady",
    is_rebuilt=True,
    is_restored=True,
    hold=HOLD,
    **restore,
):
    """Suspend a scheduler from 50 to 120, and rebuild its cluster in between."""
    history = History()
    history.evidence.suspensions.append(promise.Suspension("billing", 50, 120))
    versions = history.versions["billing"]
    versions.append((50, scheduler("Applied", suspend=True)))
    if is_rebuilt:
        versions += [(90, None), (105, scheduler(recreated_as, suspend=True))]
    versions.append((120, scheduler("Applied", suspend=False)))
    if is_restored:
        history.add_restore(**restore)
    history.versions["default"].append((106, resource("Ready", "Available", message=hold)))
    tick = datetime.fromtimestamp(tick_at, UTC).isoformat()
    history.add_pod("billing", pod_at, SCHEDULER="billing", TICK_AT=tick)
    return history


def test_suspension_that_ended_before_it_could_reach_the_restored_broker_may_be_caught_up():
    assert lost_suspension().faults() == []


@pytest.mark.parametrize(
    "planted",
    [
        pytest.param({"is_restored": False}, id="nothing was restored"),
        pytest.param({"backup_at": 60}, id="the backup has the suspension"),
        pytest.param({"tick_at": 95}, id="the tick precedes the restore"),
        pytest.param({"pod_at": 115}, id="it ran during the suspension"),
        pytest.param({"recreated_as": "Applied"}, id="the broker received it"),
        pytest.param({"recreated_as": "TemplateNotReady"}, id="the operator kept it back"),
        pytest.param({"is_rebuilt": False}, id="the resource survived"),
        pytest.param({"hold": "resume the broker"}, id="the user was not told"),
    ],
)
def test_restore_excuses_no_other_suspended_tick(planted):
    assert lost_suspension(**planted).faults() == [Fault.SUSPENDED]
