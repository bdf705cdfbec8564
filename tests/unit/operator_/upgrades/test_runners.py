"""One runner tries a new image or new settings before the others get them."""

import copy
import json

import msgspec
import pytest

from anvilmq_operator import conditions, model
from anvilmq_operator.plan.upgrades.runner_upgrade import TRIAL
from anvilmq_operator.render.pod import INJECT_PYTHON
from anvilmq_operator.render.pool import RunnerRelease
from tests.unit.operator_.upgrades.fleet import TIMEOUT_MS

OLD = "registry.test/operator:1"
NEW = "registry.test/operator:2"
HANDLERS = [
    {"name": "dump", "pod": {"spec": {"containers": [{"name": "main", "image": "dump:1"}]}}}
]


class Runners:
    """A pool of pod handlers in each of a fleet's namespaces."""

    def __init__(self, fleet):
        self.fleet = fleet

    async def create(self, *namespaces):
        await self.fleet.create(*namespaces)
        await self.fleet.settle()
        for namespace in namespaces:
            await self.edit(namespace)
            await self.roll_out(namespace)

    async def edit(self, namespace, **fields):
        spec = {"queues": ["reports"], "handlers": HANDLERS, **fields}
        self.fleet.api.put("WorkerPool", {"metadata": {"name": "reports"}, "spec": spec}, namespace)
        await self.reconcile(namespace)

    async def restart(self, image=None, **settings):
        await self.fleet.restart(
            runner_image=image or self.fleet.harness.ctx.settings.runner_image, **settings
        )
        await self.reconcile(*self.fleet.namespaces)

    async def reconcile(self, *namespaces):
        for namespace in namespaces:
            await self.fleet.harness.work(model.Key("WorkerPool", namespace, "reports"))
        await self.fleet.settle()

    async def roll_out(self, namespace, ready=1):
        live = self.deployment(namespace)
        counts = {"replicas": 1, "updatedReplicas": 1, "readyReplicas": ready}
        live["status"] = {"observedGeneration": live["metadata"]["generation"], **counts}
        await self.reconcile(namespace)

    async def fail(self, namespace):
        await self.roll_out(namespace, ready=0)
        self.fleet.harness.clock.advance(TIMEOUT_MS)
        await self.reconcile(namespace)

    def deployment(self, namespace):
        return self.fleet.api.get("Deployment", "anvilmq-pool-reports", namespace)

    def pod_spec(self, namespace):
        return self.deployment(namespace)["spec"]["template"]["spec"]

    def having(self, image):
        return [
            name
            for name in self.fleet.namespaces
            if self.pod_spec(name)["containers"][0]["image"] == image
        ]

    def condition(self, namespace):
        return conditions.find(
            self.fleet.api.get("WorkerPool", "reports", namespace)["status"], "UpToDate"
        )

    def reasons(self):
        return [self.condition(name).get("reason") for name in self.fleet.namespaces]


@pytest.fixture
async def runners(fleet):
    result = Runners(fleet)
    await result.create("alpha", "beta", "gamma")
    return result


@pytest.mark.parametrize("is_from_earlier_operator", [False, True])
async def test_others_follow_once_the_first_is_ready(runners, is_from_earlier_operator):
    if is_from_earlier_operator:
        for name in runners.fleet.namespaces:
            del runners.deployment(name)["metadata"]["annotations"]
    before = copy.deepcopy(runners.deployment("beta")["spec"])
    await runners.restart(NEW)
    await runners.restart()
    assert runners.having(NEW) == ["alpha"]
    assert runners.deployment("beta")["spec"] == before
    assert runners.reasons() == ["Upgrading", "AwaitingTurn", "AwaitingTurn"]

    await runners.roll_out("alpha")
    assert runners.having(NEW) == ["alpha", "beta", "gamma"]
    assert runners.reasons() == ["Current", "Current", "Current"]


async def test_failed_runner_returns_and_stops_the_upgrade_until_it_is_retried(runners):
    await runners.restart(NEW)
    await runners.fail("alpha")
    await runners.roll_out("alpha")
    await runners.restart()
    await runners.create("delta")
    assert runners.having(NEW) == []
    assert runners.reasons() == ["UpgradeFailed", *["UpgradeStopped"] * 3]
    assert runners.fleet.api.events().count("UpgradeFailed") == 1

    del runners.deployment("alpha")["metadata"]["annotations"][TRIAL]
    await runners.reconcile("alpha")
    assert runners.having(NEW) == ["alpha"]


async def test_crash_ends_the_trial_after_a_minute(runners):
    await runners.restart(NEW)
    metadata = runners.deployment("alpha")["spec"]["template"]["metadata"] | {"name": "runner"}
    container = {
        "name": "worker",
        "lastState": {"terminated": {"exitCode": 1, "message": "ImportError"}},
    }
    pod = {"metadata": metadata, "status": {"phase": "Running", "containerStatuses": [container]}}
    runners.fleet.api.put("Pod", pod, "alpha")
    await runners.roll_out("alpha", ready=0)
    await runners.reconcile("alpha")
    assert runners.having(NEW) == ["alpha"]

    runners.fleet.harness.clock.advance(60_000)
    await runners.reconcile("alpha")
    assert runners.having(NEW) == []
    assert runners.condition("alpha")["message"].endswith("exited with code 1: ImportError")


async def test_revert_during_the_trial_restarts_no_other_runner(runners):
    await runners.restart(NEW)
    await runners.roll_out("alpha", ready=0)
    await runners.restart(OLD)
    assert runners.having(OLD) == ["alpha", "beta", "gamma"]
    assert runners.deployment("beta")["metadata"]["generation"] == 1
    assert runners.reasons() == ["Current", "Current", "Current"]


async def test_outage_of_the_first_runners_broker_lets_another_runner_try(runners):
    await runners.restart(NEW)
    await runners.fleet.roll_out("alpha", readyReplicas=0)
    await runners.fail("alpha")
    assert runners.having(NEW) == ["beta"]


async def test_unready_runner_does_not_go_first(runners):
    await runners.roll_out("alpha", ready=0)
    await runners.restart(NEW)
    assert runners.having(NEW) == ["beta"]


async def test_all_are_updated_if_none_is_ready(runners):
    for name in runners.fleet.namespaces:
        await runners.roll_out(name, ready=0)
    await runners.restart(NEW)
    assert runners.having(OLD) == []


async def test_watched_namespace_that_has_lost_its_role_does_not_hold_up_the_others(runners):
    await runners.fleet.restart(
        runner_image=NEW, watch_namespaces=("gone", *runners.fleet.namespaces)
    )
    runners.fleet.api.denied_namespaces.add("gone")
    await runners.reconcile("alpha")
    assert runners.having(NEW) == ["alpha"]


async def test_limit_of_zero_updates_all(runners):
    await runners.restart(NEW, max_concurrent_upgrades=0)
    assert runners.having(OLD) == []


async def test_new_node_selector_is_tried_by_one_runner(runners):
    await runners.restart(
        runner_defaults=model.RunnerDefaults(node_selector={"pool": "misspelled"})
    )
    assert [
        "pool" in runners.pod_spec(name)["nodeSelector"] for name in runners.fleet.namespaces
    ] == [
        True,
        False,
        False,
    ]


@pytest.mark.parametrize(
    ("section", "value"),
    [
        ("broker_defaults", {"imagePullSecrets": [{"name": "registry"}]}),
        ("broker_defaults", {"commonLabels": {"team": "data"}}),
        ("broker_defaults", {"podTemplate": {"securityContext": {"runAsUser": 1234}}}),
        ("runner_defaults", {"resources": {"limits": {"memory": "1Gi"}}}),
        ("runner_defaults", {"nodeSelector": {"pool": "jobs"}}),
        ("runner_defaults", {"tolerations": [{"key": "jobs", "operator": "Exists"}]}),
        ("runner_defaults", {"priorityClassName": "jobs"}),
    ],
    ids=str,
)
async def test_each_default_is_tried_and_then_reaches_every_runner(runners, section, value):
    def templates():
        return [runners.deployment(name)["spec"]["template"] for name in runners.fleet.namespaces]

    def changed():
        return [now != earlier for now, earlier in zip(templates(), before, strict=True)]

    before = copy.deepcopy(templates())
    current = getattr(runners.fleet.harness.ctx.settings, section)
    await runners.restart(**{section: msgspec.convert(value, type(current))})
    assert changed() == [True, False, False]

    await runners.roll_out("alpha")
    assert changed() == [True, True, True]
    assert runners.reasons() == ["Current", "Current", "Current"]


async def test_runner_that_overrides_the_changed_default_does_not_prove_it(runners):
    await runners.edit("alpha", resources={"limits": {"memory": "1Gi"}})
    await runners.roll_out("alpha")
    too_small = {"limits": {"memory": "1Mi"}}
    await runners.restart(runner_defaults=model.RunnerDefaults(resources=too_small))
    await runners.roll_out("alpha")
    assert runners.reasons() == ["Current", "Upgrading", "AwaitingTurn"]


async def test_waiting_runner_gets_its_own_edits(runners):
    await runners.restart(NEW)
    await runners.edit("beta", imagePullSecrets=[{"name": "mine"}])
    assert runners.pod_spec("beta")["imagePullSecrets"] == [{"name": "mine"}]
    assert runners.having(NEW) == ["alpha"]


MISTYPED = {"requests": {"memory": "256Gi"}}


@pytest.fixture
async def overridden(runners):
    """The first runner has its own resources, and is ready with an image that brings others."""
    await runners.edit("alpha", resources={"requests": {"memory": "512Mi"}})
    await runners.roll_out("alpha")
    await runners.restart(NEW, runner_defaults=model.RunnerDefaults(resources=MISTYPED))
    await runners.roll_out("alpha")
    return runners


async def test_runner_proves_the_image_but_not_a_default_that_it_overrides(overridden):
    await overridden.restart()
    assert overridden.reasons() == ["Current", "Upgrading", "AwaitingTurn"]

    await overridden.roll_out("beta")
    assert overridden.having(NEW) == ["alpha", "beta", "gamma"]


async def test_default_that_fails_after_a_proven_image_stops_the_upgrade(overridden):
    await overridden.fail("beta")
    assert overridden.having(NEW) == ["alpha"]
    assert overridden.reasons() == ["Current", "UpgradeFailed", "UpgradeStopped"]


async def test_new_runner_gets_the_previous_value_of_a_failed_default(runners):
    working = {"requests": {"memory": "256Mi"}}
    await runners.restart(runner_defaults=model.RunnerDefaults(resources=working))
    await runners.roll_out("alpha")
    await runners.restart(runner_defaults=model.RunnerDefaults(resources=MISTYPED))
    await runners.fail("alpha")
    await runners.create("delta")
    assert runners.pod_spec("delta")["containers"][0]["resources"] == working
    assert runners.condition("delta")["reason"] == "UpgradeStopped"


async def test_one_namespace_cannot_choose_the_defaults_of_anothers_new_runner(runners):
    await runners.restart(NEW)
    await runners.fail("alpha")
    annotations = runners.deployment("alpha")["metadata"]["annotations"]
    trial = json.loads(annotations[TRIAL])
    trial["previous"]["runner"] = {"priorityClassName": "chosen"}
    annotations[TRIAL] = json.dumps(trial)
    await runners.restart()
    await runners.create("delta")
    assert "priorityClassName" not in runners.pod_spec("delta")


async def test_runner_declines_injection_only_from_its_turn(fleet, monkeypatch):
    def injections():
        templates = (runners.deployment(name)["spec"]["template"] for name in fleet.namespaces)
        return [template["metadata"]["annotations"].get(INJECT_PYTHON) for template in templates]

    runners = Runners(fleet)
    with monkeypatch.context() as patch:
        patch.setattr(RunnerRelease, "of", lambda image, policy, *_: RunnerRelease(image, policy))
        await runners.create("alpha", "beta")
    await runners.restart(NEW)
    assert injections() == ["false", None]
    assert runners.deployment("beta")["metadata"]["generation"] == 1

    await runners.roll_out("alpha")
    assert injections() == ["false", "false"]


async def test_no_second_trial_begins_while_the_runners_cannot_be_listed(runners):
    await runners.restart(NEW)
    await runners.fleet.restart()
    runners.fleet.api.fail(503, method="GET", kind="Deployment", name="", times=100)
    await runners.reconcile("beta")
    assert runners.having(NEW) == ["alpha"]

    runners.fleet.api.stop_failing()
    await runners.reconcile("beta")
    await runners.roll_out("alpha")
    assert runners.having(NEW) == ["alpha", "beta", "gamma"]
