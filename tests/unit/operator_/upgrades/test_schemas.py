"""A default image is never left on a broker whose database it cannot open."""

import json

import pytest

from anvilmq.admin import Admin
from anvilmq_operator.render.names import POD
from tests.unit.operator_.upgrades.fleet import BAD, NEW, OLD

OLDEST = "registry.test/broker:0"
SCHEMAS = {OLDEST: 6, OLD: 7, NEW: 8, BAD: 9, "registry.test/broker:3": 8}


@pytest.fixture(autouse=True)
def _schemas_of_images(fleet, monkeypatch):
    brokers = fleet.harness.ctx.brokers
    call = brokers.call

    async def call_with_schema(namespace, method, request):
        response = await call(namespace, method, request)
        if method is Admin.get_server_info:
            response.schema_version = SCHEMAS[fleet.image(namespace)]
        return response

    monkeypatch.setattr(brokers, "call", call_with_schema)


async def refuse_database(fleet, namespace, revision="current"):
    ended = {
        "exitCode": 1,
        "message": json.dumps({"reason": "SchemaTooNew", "message": "the database has schema 7"}),
    }
    pod = {
        "metadata": {"name": POD, "labels": {"controller-revision-hash": revision}},
        "status": {"containerStatuses": [{"name": "broker", "lastState": {"terminated": ended}}]},
    }
    fleet.api.put("Pod", pod, namespace)
    await fleet.roll_out(namespace, readyReplicas=0)


async def test_revert_recovers_the_failed_broker_and_spares_those_that_migrated(fleet):
    await fleet.create("alpha", "beta", "gamma")
    fleet.remove_records(*fleet.namespaces)
    await fleet.restart(NEW)
    await fleet.roll_out("alpha")
    await fleet.roll_out("beta")
    await fleet.roll_out("gamma", readyReplicas=0)
    await fleet.let_time_run_out("gamma")

    await fleet.restart(OLD)
    await fleet.roll_out("gamma")
    assert fleet.having(NEW) == ["alpha", "beta"]
    assert [fleet.reason(name) for name in fleet.namespaces] == [
        "DatabaseTooNew",
        "DatabaseTooNew",
        "Current",
    ]
    assert fleet.status("alpha")["schemas"] == [
        {"image": NEW, "version": 8},
        {"image": OLD, "version": 7},
    ]

    await fleet.restart("registry.test/broker:3")
    await fleet.roll_out("alpha")
    assert fleet.having("registry.test/broker:3") == fleet.namespaces


async def test_broker_that_fails_after_its_migration_returns_to_the_image_that_served_it(fleet):
    await fleet.create("alpha")
    await fleet.restart(NEW)
    await fleet.roll_out("alpha")
    await fleet.restart(BAD)
    await fleet.roll_out("alpha")
    await fleet.restart(OLD)
    assert fleet.image("alpha") == NEW


async def test_pin_overrides_the_protection(fleet):
    await fleet.create("alpha")
    await fleet.restart(NEW)
    await fleet.roll_out("alpha")
    await fleet.restart(OLD)
    await fleet.edit("alpha", image=OLD)
    await refuse_database(fleet, "alpha")
    assert fleet.image("alpha") == OLD


async def test_broker_returns_from_an_unknown_image_that_refuses_its_database(pair):
    await pair.restart(OLDEST)
    await refuse_database(pair, "alpha")
    assert pair.having(OLD) == ["alpha", "beta"]

    await pair.roll_out("alpha")
    await pair.restart()
    assert pair.having(OLD) == ["alpha", "beta"]
    assert "has returned to its previous image" in pair.condition("alpha")["message"]
    assert pair.reason("beta") == "UpgradeStopped"

    await pair.restart(NEW)
    assert pair.having(NEW) == ["alpha"]
    assert "refusedImage" not in pair.status("alpha")


async def test_downgrade_error_of_an_outdated_pod_does_not_rule_out_the_default_image(fleet):
    await fleet.create("alpha")
    await fleet.restart(NEW)
    await refuse_database(fleet, "alpha", revision="earlier")
    assert fleet.image("alpha") == NEW


async def test_spared_broker_gets_the_default_image_once_its_tag_has_moved_on(pair, monkeypatch):
    await pair.restart(NEW)
    await pair.roll_out("alpha")
    await pair.restart(OLD)
    await pair.roll_out("beta")
    assert pair.reason("alpha") == "DatabaseTooNew"

    monkeypatch.setitem(SCHEMAS, OLD, 8)
    await pair.roll_out("beta")
    assert pair.image("alpha") == OLD
