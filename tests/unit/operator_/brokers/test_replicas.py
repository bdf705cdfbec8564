"""A Broker on PostgreSQL: its objects, rolling updates and status."""

import itertools
import json

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from anvilmq_operator.render import names as n
from anvilmq_operator.render.tokens import decoded
from tests.unit.operator_.replicas import (
    POSTGRES,
    STORAGE,
    add_pod,
    environment,
    exited,
    roll_out,
    template,
)

RUNNING = {"phase": "Running", "podIP": "127.0.0.1"}


def waiting(message):
    state = {"waiting": {"reason": "CreateContainerConfigError", "message": message}}
    return {"containerStatuses": [{"name": "broker", "state": state}]}


@pytest.fixture
async def report(monkeypatch):
    """Serve /statusz for the pods whose address is the loopback interface. An iterator gives each
    pod a value.
    """
    body = {"leader": "a", "epoch": 1, "database": {"available": True, "reason": "Connected"}}

    async def respond(_):
        return web.json_response(text=json.dumps(body, default=next))

    async with RawTestServer(respond) as server:
        monkeypatch.setattr(n, "HTTP_PORT", server.port)
        yield body


async def test_scaling_adds_a_disruption_budget_without_restarting_pods(harness):
    await harness.set_broker(storage=STORAGE)
    before = template(harness)
    for replicas in (3, 1):
        await harness.set_broker(storage=STORAGE, replicas=replicas)
        assert harness.api.get("Deployment", "anvilmq")["spec"]["replicas"] == replicas
        assert harness.api.has("PodDisruptionBudget", "anvilmq") == (replicas > 1)
        assert template(harness) == before
    assert not harness.api.has("StatefulSet", "anvilmq")
    assert all(call.name != "anvilmq-postgres-app" for call in harness.api.calls)


async def test_generation_increases_with_each_image_change_including_a_rollback(harness):
    for image, generation in (("v1", "1"), ("v2", "2"), ("v2", "2"), ("v1", "3")):
        await harness.set_broker(storage=STORAGE, image=image)
        assert environment(harness)["ANVILMQ_GENERATION"] == generation


async def test_certificate_renewal_writes_only_the_secret(harness):
    await harness.set_broker(storage=STORAGE)
    roll_out(harness)
    await harness.broker_status()
    harness.api.forget()
    for expected in ([], ["PATCH Secret/anvilmq-link"]):
        harness.clock.advance(150 * 86_400_000)
        await harness.broker_status()
        assert harness.api.writes() == expected
    assert "ca.key" not in json.dumps(template(harness))


async def test_only_replicas_can_connect_to_the_link_port(harness):
    await harness.set_broker(storage=STORAGE, networkPolicy={"enabled": True})
    rules = harness.api.get("NetworkPolicy", "anvilmq")["spec"]["ingress"]
    peers = {rule["ports"][0]["port"]: rule["from"] for rule in rules}
    assert peers["link"] == [{"podSelector": {"matchLabels": n.SELECTOR}}]
    assert peers.keys() == {
        port["name"] for port in template(harness)["spec"]["containers"][0]["ports"]
    }


async def test_status_and_events_follow_the_leader_and_a_database_outage(harness, report):
    await harness.set_broker(storage=STORAGE, replicas=3)
    add_pod(harness, "a", RUNNING)
    roll_out(harness)
    status = await harness.broker_status()
    assert (status["store"], status["readyReplicas"], status["leader"], status["epoch"]) == (
        "Postgres",
        3,
        "a",
        1,
    )

    harness.clock.advance(60_000)
    connected = report["database"]
    report["database"] = {
        "available": False,
        "reason": "DatabaseUnreachable",
        "message": "connection refused",
    }
    roll_out(harness, readyReplicas=0)
    status = await harness.broker_status()
    assert status["DatabaseAvailable"] == "False/DatabaseUnreachable: connection refused"
    assert status["Ready"] == "False/PodNotReady: connection refused"
    assert "leader" not in status

    report.update(leader="b", epoch=2, database=connected)
    roll_out(harness)
    assert (await harness.broker_status())["leader"] == "b"
    recovery = ["LeaderElected", "DatabaseAvailable"]
    assert harness.api.events() == [
        *recovery,
        "BrokerUnavailable",
        "DatabaseUnavailable",
        *recovery,
    ]


@pytest.mark.parametrize("reason", ["DatabaseReplicationStalled", "DatabaseLocked"])
async def test_blocked_leader_is_reported_although_another_replica_is_connected(
    harness, report, reason
):
    await harness.set_broker(storage=STORAGE, replicas=2)
    add_pod(harness, "a", RUNNING)
    add_pod(harness, "b", RUNNING)
    roll_out(harness, readyReplicas=0)
    stalled = {"available": False, "reason": reason, "message": "no standby"}
    report["database"] = itertools.cycle([report["database"], stalled])
    assert (await harness.broker_status())[
        "DatabaseAvailable"
    ] == "False/DatabaseUnreachable: no standby"


@pytest.mark.parametrize(
    ("pod", "expected", "is_stalled"),
    [
        (
            waiting('secret "anvilmq-postgres-app" not found'),
            "SecretMissing: spec.storage.postgres.secretRef",
            False,
        ),
        (
            waiting("couldn't find key uri in Secret shop/anvilmq-postgres-app"),
            "find key uri",
            False,
        ),
        (exited(78, "DatabaseAuthFailed"), "False/DatabaseAuthFailed", True),
        (exited(78, "DatabasePooled"), "False/DatabaseUnusable: DatabasePooled: details", True),
    ],
)
async def test_startup_failure_is_reported_until_a_newer_pod_exists(
    harness, pod, expected, is_stalled
):
    await harness.set_broker(storage=STORAGE)
    add_pod(harness, "old", pod)
    roll_out(harness, readyReplicas=0)
    status = await harness.broker_status()
    assert expected in status["DatabaseAvailable"]
    assert status["Stalled"].startswith(str(is_stalled))
    add_pod(harness, "new", {}, revision="2")
    assert (await harness.broker_status())["DatabaseAvailable"].startswith("Unknown")


async def test_broker_stays_ready_while_a_rollout_is_stuck(harness):
    await harness.set_broker(storage=STORAGE, replicas=3)
    conditions = [{"type": "ReplicaFailure", "message": "exceeded quota"}]
    roll_out(harness, updatedReplicas=1, conditions=conditions)
    status = await harness.broker_status()
    assert (
        status["Reconciling"]
        == "True/RollingOut: 1 updated and 3 ready of 3 desired replicas; exceeded quota"
    )
    conditions.append({"type": "Progressing", "reason": "ProgressDeadlineExceeded"})
    status = await harness.broker_status()
    assert status["Reconciling"].startswith("False/DeadlineExceeded")
    assert status["Ready"].startswith("True")


async def test_new_token_is_published_only_when_every_replica_accepts_it(harness, report):
    def published():
        return decoded(harness.api.get("Secret", n.BINDING), "token")

    await harness.set_broker(storage=STORAGE, replicas=2)
    for name in ("a", "b"):
        add_pod(harness, name, RUNNING | {"conditions": [{"type": "Ready", "status": "True"}]})
    roll_out(harness)
    old = harness.link.tokens_by_address["127.0.0.1:50051"] = published()
    harness.api.get("Broker", "default")["metadata"]["annotations"] = {
        "anvilmq.io/rotate-token": "1"
    }
    await harness.broker_status()
    assert published() == old
    harness.link.tokens_by_address.clear()
    await harness.broker_status()
    assert published() != old


async def test_users_own_object_conflicts_only_if_its_name_is_needed(harness):
    harness.api.put("PodDisruptionBudget", {"metadata": {"name": "anvilmq"}})
    await harness.broker_ready()
    await harness.set_broker(storage={"postgres": POSTGRES | {"migrateFromVolume": True}})
    assert (await harness.broker_status())["Stalled"].startswith(
        "True/NameConflict: PodDisruptionBudget"
    )
