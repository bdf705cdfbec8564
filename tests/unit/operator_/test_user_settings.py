"""The operator never discards or weakens what a user has configured."""

import base64

import pytest
import yaml

from tests.unit.operator_.builders import make_claim, secret
from tests.unit.operator_.harness import delete_broker, make_scheduler, running
from tests.unit.operator_.replicas import STORAGE

ADMIN = ("Secret", "anvilmq-admin")
NIGHTLY = ("JobScheduler", "nightly")
ENTRY = "- {name: importer, token: s3cret, scopes: [{scope: read}]}\n"


def write_file(harness, content):
    live = harness.api.get(*ADMIN)
    live["data"]["tokens.yaml"] = base64.b64encode(
        content if isinstance(content, bytes) else content.encode()
    ).decode()
    harness.api.put("Secret", live)


def read_file(harness):
    return secret(harness, "anvilmq-admin", "tokens.yaml")


async def rotate(harness):
    harness.api.get("Broker", "default")["metadata"]["annotations"] = {
        "anvilmq.io/rotate-token": "1"
    }
    return await harness.broker_status()


@pytest.mark.parametrize(
    "mistake",
    [
        b"- {name: b, token: s3cret-2, scopes: [{scope: read, queues: [*]}]}",
        b"- {name: b, token: s3cret-2, scopes: [{scope: raed}]}",
        b"- {name: b, token: s3cret, scopes: []}",
        b"- {name: [b], token: s3cret-2}",
        b"- {name: 2026-02-30}",
        b"- s3cret-2",
        b"# \xff",
    ],
)
async def test_invalid_token_file_is_reported_and_left_alone(ready, mistake):
    valid = read_file(ready) + ENTRY
    write_file(ready, valid.encode() + mistake)
    ready.api.forget()
    await ready.set_broker(durability="Relaxed")
    status = await rotate(ready)
    assert set(ready.api.writes()) == {"PATCH Broker/default/status"}
    assert status["Stalled"].startswith("True/TokensInvalid: tokens.yaml in Secret anvilmq-admin")
    assert "s3cret" not in str(status)
    assert "Invalid" in ready.api.events()

    write_file(ready, valid)
    await ready.settle(within_s=61)
    assert ready.reason("Broker", "default", "Stalled") == "OK"
    assert "importer" in read_file(ready)


async def test_edits_to_the_token_file_survive_resyncs_and_rotation(ready):
    admin, binding, viewer = yaml.safe_load(read_file(ready))
    narrowed = binding["scopes"] = [{"scope": "produce", "queues": ["mail"]}]
    namesake = {"name": "binding", "token": "second", "scopes": []}
    text = f"# Owned by the shop team.\n{yaml.safe_dump([admin, binding, namesake, viewer])}"
    write_file(ready, text)
    await ready.broker_status()
    assert read_file(ready) == text

    await rotate(ready)
    entries = yaml.safe_load(read_file(ready))
    current, previous, added = (entry for entry in entries if entry["name"].startswith("binding"))
    assert current["token"] != previous["token"] == binding["token"]
    assert (current["scopes"], previous["scopes"], added) == (narrowed, narrowed, namesake)


async def test_token_that_is_added_during_a_rotation_is_kept(ready):

    def edit_concurrently(body):
        if body["metadata"]["name"] == "anvilmq-admin":
            ready.api.mutate = lambda _: None
            write_file(ready, read_file(ready) + ENTRY)

    ready.api.mutate = edit_concurrently
    await rotate(ready)
    await ready.settle(within_s=6)
    assert all(name in read_file(ready) for name in ("importer", "binding-previous"))


@pytest.mark.parametrize(
    "spec", [{"networkPolicy": {"enabled": True}}, {"storage": STORAGE}], ids=["volume", "postgres"]
)
async def test_configured_broker_is_not_replaced_with_a_default_one(harness, spec):
    await harness.set_broker(**spec)
    write_file(harness, tokens := read_file(harness) + ENTRY)
    await harness.apply("JobScheduler", make_scheduler())
    await delete_broker(harness)
    assert not harness.api.has("Broker", "default")
    assert harness.conditions(*NIGHTLY)["Ready"] == "False/BrokerRequired"
    assert harness.api.events().count("BrokerRequired") == 1

    await harness.broker_ready()
    assert harness.reason(*NIGHTLY) == "Applied"
    assert read_file(harness) == tokens


async def test_applied_scheduler_is_not_ready_after_its_broker_is_deleted(harness):
    await harness.set_broker(durability="Relaxed")
    await harness.broker_ready()
    await harness.apply("JobScheduler", make_scheduler())
    await delete_broker(harness)
    assert harness.conditions(*NIGHTLY)["Ready"] == "False/BrokerRequired"


async def test_default_broker_is_recreated_with_its_tokens(ready):
    write_file(ready, tokens := read_file(ready) + ENTRY)
    await ready.apply("JobScheduler", make_scheduler())
    await delete_broker(ready)
    assert ready.api.has("StatefulSet", "anvilmq")
    assert read_file(ready) == tokens


async def test_tokens_are_deleted_together_with_the_data(harness):
    await harness.set_broker(storage={"deletionPolicy": "Delete"})
    await delete_broker(harness)
    assert not harness.api.has(*ADMIN)


async def test_chart_defaults_protect_a_broker_unless_it_overrides_them(tmp_path):
    enabled = {"enabled": True}
    async with running(
        tmp_path, tls=enabled, networkPolicy=enabled, backup={"s3": {"url": "s3://b/"}}
    ) as harness:
        await harness.set_broker(networkPolicy={"from": [{"namespaceSelector": {}}]})
        assert harness.api.has("NetworkPolicy", "anvilmq")
        assert secret(harness, "anvilmq-binding", "uri").startswith("anvilmqs:")
        (container,) = harness.api.get("StatefulSet", "anvilmq")["spec"]["template"]["spec"][
            "containers"
        ]
        assert {"name": "ANVILMQ_BACKUP_LOCATION", "value": "s3://b/shop"} in container["env"]
        await harness.set_broker(networkPolicy={"enabled": False})
        assert not harness.api.has("NetworkPolicy", "anvilmq")


async def test_claim_that_is_being_restored_from_a_snapshot_is_not_replaced(harness):
    claim = make_claim(dataSource={"kind": "VolumeSnapshot", "name": "nightly"}) | {
        "status": {"phase": "Pending"}
    }
    claim["metadata"]["labels"] = {"app.kubernetes.io/managed-by": "anvilmq-operator"}
    harness.api.put("PersistentVolumeClaim", claim)
    await harness.set_broker(storage={"storageClassName": "other"})
    assert harness.api.has("PersistentVolumeClaim", "data-anvilmq-0")
    assert harness.reason("Broker", "default", "Stalled") == "StorageClassMismatch"
