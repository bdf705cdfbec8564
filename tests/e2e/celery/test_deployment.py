"""Connecting securely, and switching between brokers in both directions."""

import json
import os
import subprocess

import pytest

from anvilmq import errors
from tests.e2e.celery import tasks
from tests.e2e.celery.systems import APP, BIN, ROOT, System, get, kill, released_path
from tests.e2e.celery.tasks import add
from tests.support import certificates
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("bridge")


def test_tokens_and_tls_come_from_the_usual_variables(tmp_path, monkeypatch):
    pair, token = certificates.self_signed("broker", "localhost"), "a-token-for-celery-tests"
    scopes = [{"scope": scope, "queues": ["celery"]} for scope in ("produce", "work", "read")]
    files = {"key": pair.key, "cert": pair.certificate}
    files["tokens"] = json.dumps([{"name": "shop", "token": token, "scopes": scopes}]).encode()
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    settings = {"ANVILMQ_AUTH": "token", "ANVILMQ_TOKENS_FILE": str(tmp_path / "tokens")}
    settings |= {
        "ANVILMQ_TLS_CERT_FILE": str(tmp_path / "cert"),
        "ANVILMQ_TLS_KEY_FILE": str(tmp_path / "key"),
    }
    with System("anvilmq", tmp_path, settings) as system:
        system.app.conf.broker_url = system.settings["broker_url"] = (
            "anvilmqs://localhost:" + system.broker.url.split(":")[1]
        )
        monkeypatch.setenv("ANVILMQ_TOKEN", token)
        monkeypatch.setenv("ANVILMQ_CA_FILE", str(tmp_path / "cert"))
        system.start_worker("-c", "1", "-Q", "celery")
        assert get((add.s(1, 2) | add.s(3))()) == 6
        (stats,) = system.app.control.inspect(timeout=60, limit=1).stats().values()
        assert stats["total"] == {"add": 2}
        (later := add.apply_async((1, 1), countdown=3_600)).revoke()
        assert later.state == "REVOKED"
        with pytest.raises(errors.PermissionDenied):
            tasks.routed.delay()
        for queue in ("mail", "not a name"):
            system.app.control.add_consumer(queue)
        wait_until(lambda: system.log.count("queue_not_added") == 2)
        assert get(add.delay(2, 2)) == 4


def test_a_worker_runs_on_the_released_broker(tmp_path, journal):
    with System("anvilmq", tmp_path, {"PYTHONPATH": released_path(tmp_path)}) as system:
        assert '"schema_version": 49' in system.broker.log.read_text()
        system.start_worker("-c", "1", "-E", "-n", "new@test")
        assert get((tasks.flaky.s(journal, 1) | add.s(10))()) == 11
        assert system.app.control.ping() == [{"new@test": {"ok": "pong"}}]


@pytest.mark.parametrize("old", ["redis", "anvilmq"])
def test_an_old_worker_drains_its_broker_into_the_new_one(tmp_path, journal, old):
    with (
        System("redis", tmp_path) as redis,
        System("anvilmq", tmp_path, result_backend=redis.settings["result_backend"]) as anvilmq,
    ):
        source, target = (redis, anvilmq) if old == "redis" else (anvilmq, redis)
        source.app.set_current()
        result = (tasks.flaky.s(journal, 1) | add.s(10))()
        old_worker = source.start_worker(
            "-P", "solo", broker_write_url=target.settings["broker_url"]
        )
        wait_until(lambda: result.parent.state == "RETRY")
        kill(old_worker)
        assert not result.ready()
        target.start_worker("-P", "solo")
        assert get(result) == 11


def test_an_invalid_url_is_reported_as_celerys_setting():
    settings = {"broker_url": "anvilmq://localhost:99999"}
    message = "broker_url: the port must be between 1 and 65535"
    with tasks.create_app(settings) as app, pytest.raises(errors.SettingInvalid, match=message):
        app.send_task("add", (1, 2))
    command = [BIN / "anvilmq", "worker", "celery", "-A", APP]
    environment = os.environ | {"SHOP_SETTINGS": json.dumps(settings)}
    worker = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )
    assert worker.returncode == 2, worker.stderr
    assert f"error: {message}" in worker.stderr, worker.stderr


def test_a_url_can_keep_the_default_database_of_redis_but_no_other(tmp_path):
    with System("anvilmq", tmp_path) as system:
        with tasks.create_app({"broker_url": f"anvilmq://{system.broker.url}/0"}) as app:
            app.send_task("add", (1, 2))
        assert len(system.anvil.queue("celery").jobs_sync()) == 1
        app = system.enter_context(
            tasks.create_app({"broker_url": f"anvilmq://{system.broker.url}/1"})
        )
        with pytest.raises(errors.SettingInvalid, match="broker_url: must end with the port"):
            app.send_task("add", (1, 2))
