"""A change of `brokerDefaults` that restarts brokers reaches them in turns."""

import copy

import msgspec
import pytest

from anvilmq_operator import model
from anvilmq_operator.render import names as n
from tests.unit.operator_.replicas import STORAGE
from tests.unit.operator_.upgrades.fleet import BAD, NEW, OLD

MISSPELLED = {"podTemplate": {"nodeSelector": {"pool": "misspelled"}}}
NODES = {
    "nodeAffinity": {
        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 1, "preference": {}}]
    }
}
SAMPLES = {
    "imagePullPolicy": {"imagePullPolicy": "Always"},
    "imagePullSecrets": {"imagePullSecrets": [{"name": "registry"}]},
    "resources": {"resources": {"limits": {"memory": "1Gi"}}},
    "tls": {"tls": {"enabled": True}},
    "commonLabels": {"commonLabels": {"team": "data"}},
    "serviceAccount": {"serviceAccount": {"annotations": {"role": "backups"}}},
    "backup": {
        "backup": {
            "s3": {
                "url": "s3://b/all",
                "region": "eu",
                "caSecretRef": {"name": "anvilmq-backup-ca"},
            },
            "schedule": "@daily",
            "keep": 3,
        }
    },
    "labels": {"podTemplate": {"labels": {"tier": "jobs"}}},
    "annotations": {"podTemplate": {"annotations": {"note": "x"}}},
    "nodeSelector": MISSPELLED,
    "tolerations": {"podTemplate": {"tolerations": [{"key": "jobs", "operator": "Exists"}]}},
    "affinity": {"podTemplate": {"affinity": NODES}},
    "priorityClassName": {"podTemplate": {"priorityClassName": "high"}},
    "securityContext": {"podTemplate": {"securityContext": {}}},
    "terminationGracePeriodSeconds": {"podTemplate": {"terminationGracePeriodSeconds": 90}},
}


async def install(fleet, defaults, image=None, **settings):
    await fleet.restart(
        image, broker_defaults=msgspec.convert(defaults, model.BrokerDefaults), **settings
    )


def template(fleet, namespace):
    return copy.deepcopy(fleet.workload(namespace)["spec"]["template"])


def objects(fleet, namespace):
    """Return what a namespace's pods and clients depend on."""
    return {
        (kind, name): copy.deepcopy(
            [body.get("spec"), body.get("data"), body["metadata"]["labels"]]
        )
        for (kind, place, name), body in fleet.api.objects.items()
        if place == namespace and kind not in ("Broker", "Event")
    }


def misplaced(fleet):
    return [
        name for name in fleet.namespaces if "pool" in template(fleet, name)["spec"]["nodeSelector"]
    ]


async def fail_turn(fleet, namespace):
    await fleet.roll_out(namespace, readyReplicas=0)
    await fleet.let_time_run_out(namespace)


@pytest.mark.parametrize("field", SAMPLES)
@pytest.mark.parametrize("change", ["added", "removed"])
async def test_each_default_waits_for_the_turn(fleet, field, change):
    before, after = ({}, SAMPLES[field]) if change == "added" else (SAMPLES[field], {})
    await install(fleet, before)
    await fleet.create("alpha", "beta")
    original = objects(fleet, "beta")

    await install(fleet, after)
    assert fleet.reason("alpha") == "Upgrading"
    assert objects(fleet, "beta") == original
    assert field in fleet.condition("beta")["message"]

    await fleet.roll_out("alpha")
    assert fleet.reason("beta") == "Upgrading"
    assert objects(fleet, "beta") != original


@pytest.mark.parametrize(
    "spec", [{}, {"storage": STORAGE, "replicas": 2}], ids=["volume", "postgres"]
)
async def test_new_operator_restarts_no_broker_for_unchanged_defaults(fleet, spec):
    defaults = {name: value for sample in SAMPLES.values() for name, value in sample.items()}
    defaults["podTemplate"] = {
        name: value
        for sample in SAMPLES.values()
        for name, value in sample.get("podTemplate", {}).items()
    }
    await install(fleet, defaults)
    await fleet.create("alpha", **spec)
    before = template(fleet, "alpha")
    await fleet.restart()
    assert template(fleet, "alpha") == before
    assert "upgrade" not in fleet.status("alpha")


async def test_bad_default_harms_one_broker_and_its_revert_restarts_no_other(pair):
    await pair.create("pinned", image="registry.test/mine:1")
    await install(pair, MISSPELLED)
    await fail_turn(pair, "alpha")
    assert misplaced(pair) == ["alpha"]
    assert [pair.reason(name) for name in pair.namespaces] == [
        "UpgradeFailed",
        "UpgradeStopped",
        "UpgradeStopped",
    ]

    await install(pair, {})
    await pair.roll_out("alpha")
    assert misplaced(pair) == []
    assert [pair.reason(name) for name in pair.namespaces] == ["Current", "Current", "Pinned"]
    assert [pair.workload(name)["metadata"]["generation"] for name in pair.namespaces] == [
        3,
        1,
        1,
    ]


async def test_pinned_broker_takes_a_turn_and_keeps_its_image(fleet):
    await fleet.create("alpha", "beta", image="registry.test/mine:1")
    await install(fleet, MISSPELLED, NEW)
    await fleet.restart()
    assert misplaced(fleet) == ["alpha"]
    await fleet.roll_out("alpha")
    assert misplaced(fleet) == ["alpha", "beta"]
    assert fleet.having("registry.test/mine:1") == ["alpha", "beta"]


async def test_success_proves_only_the_changes_that_the_broker_got(fleet):
    await fleet.create("alpha", podTemplate={"nodeSelector": {}})
    await fleet.create("beta", "gamma")
    await fleet.create("pinned", image=OLD)
    await install(fleet, MISSPELLED, NEW)
    assert fleet.having(NEW) == ["beta"]

    await fleet.edit("beta", podTemplate={"nodeSelector": {}})
    await fleet.roll_out("beta")
    assert misplaced(fleet) == ["gamma"]


async def test_unrelated_change_does_not_lift_the_stop(pair):
    await install(pair, MISSPELLED)
    await fail_turn(pair, "alpha")
    await install(pair, MISSPELLED | {"networkPolicy": {"enabled": True}})
    assert pair.reason("beta") == "UpgradeStopped"
    assert ("NetworkPolicy", "beta", n.NAME) in pair.api.objects


async def test_waiting_broker_gets_its_own_edits_without_the_new_defaults(pair):
    await install(pair, MISSPELLED)
    await pair.edit("beta", image=NEW, podTemplate={"priorityClassName": "high"})
    assert pair.image("beta") == NEW
    assert template(pair, "beta")["spec"]["priorityClassName"] == "high"
    assert misplaced(pair) == ["alpha"]


async def test_waiting_broker_keeps_its_defaults_without_its_statefulset(pair):
    await install(pair, MISSPELLED)
    pair.api.drop("StatefulSet", n.NAME, "beta")
    await pair.restart()
    assert misplaced(pair) == ["alpha"]


async def test_limit_of_zero_changes_every_broker_at_once(pair):
    await install(pair, MISSPELLED, max_concurrent_upgrades=0)
    assert misplaced(pair) == ["alpha", "beta"]


async def test_new_broker_avoids_the_changes_that_have_failed(pair):
    await install(pair, MISSPELLED, BAD)
    await fail_turn(pair, "alpha")
    await pair.create("gamma")
    await pair.restart()
    assert pair.image("gamma") == OLD
    assert misplaced(pair) == ["alpha"]
    assert pair.reason("gamma") == "UpgradeStopped"


async def test_new_broker_does_not_get_an_image_that_another_namespace_chose(fleet):
    await fleet.create("alpha", image="registry.test/mine:1")
    await fleet.restart(BAD)
    await fleet.edit("alpha")
    await fail_turn(fleet, "alpha")
    await fleet.create("beta")
    assert fleet.image("beta") == BAD
