"""Backups, restores and compaction with a real broker and the CLI."""

import asyncio
import shutil
from pathlib import Path

import pytest

from anvilmq import Anvil
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse
from tests.e2e.cli.commands import Commands
from tests.e2e.processes.load import SLOTS, Load


def store_id(broker):
    with Anvil(broker.url) as app:
        return (
            app.client.call(GetServerInfoResponse, GetServerInfoRequest(), timeout_s=60)
            .result()
            .store_id
        )


def test_broker_starts_from_a_backup_only_if_it_is_intact_and_there_is_no_data(broker, tmp_path):
    cli, data = Commands(broker.url, tmp_path), tmp_path / "data"
    broker.settings["ANVILMQ_BACKUP_LOCATION"] = str(tmp_path / "backups")
    with broker:
        job = cli.run("add", "mail", "send").out.strip()
        backup = Path(cli.run("admin", "backup").out.strip())
        original_id = store_id(broker)
    rejected = cli.run("admin", "restore", str(backup), "--data-dir", str(data))
    assert rejected.code == 4
    assert "already contains" in rejected.err

    shutil.rmtree(data)
    intact = backup.read_bytes()
    backup.write_bytes(intact[:-1])
    broker.settings["ANVILMQ_RESTORE_FROM"] = str(backup.parent)
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert "is truncated" in broker.tail()
    assert not data.exists()

    backup.write_bytes(intact)
    with broker:
        restored_id = store_id(broker)
        later_job = cli.run("add", "mail", "send").out.strip()
    with broker:
        assert cli.run("job", "list", "-o", "name").out.split() == [later_job, job]
        assert store_id(broker) == restored_id != original_id


@pytest.mark.parametrize(
    "route",
    [
        "command",
        pytest.param("setting", marks=pytest.mark.thorough),
    ],
)
def test_restored_broker_stays_on_hold_across_restarts_until_it_is_resumed(broker, tmp_path, route):
    cli = Commands(broker.url, tmp_path)
    with broker:
        job = cli.run("add", "mail", "send").out.strip()
        cli.run("admin", "backup")
    (tmp_path / "data/backups").rename(tmp_path / "saved")
    shutil.rmtree(tmp_path / "data")
    if route == "command":
        assert cli.run("admin", "restore", "saved", "--data-dir", "data").code == 0
    else:
        broker.settings["ANVILMQ_RESTORE_FROM"] = str(tmp_path / "saved")
    with broker:
        assert "restore_held" in broker.tail()
    with broker:
        assert "\nanvilmq_restore_hold 1" in broker.get("/metrics")
        assert "on hold" in cli.run("job", "why", job).out
        cli.run("admin", "resume")
        assert "\nanvilmq_restore_hold 0" in broker.get("/metrics")
    with broker:
        assert "no worker" in cli.run("job", "why", job).out


def test_restore_without_a_hold_acts_at_once(broker, tmp_path):
    cli = Commands(broker.url, tmp_path)
    with broker:
        job = cli.run("add", "mail", "send").out.strip()
        cli.run("admin", "backup")
    (tmp_path / "data/backups").rename(tmp_path / "saved")
    shutil.rmtree(tmp_path / "data")
    assert cli.run("admin", "restore", "saved", "--data-dir", "data", "--no-hold").code == 0
    with broker:
        assert "no worker" in cli.run("job", "why", job).out


async def test_backup_and_compaction_under_load_lose_nothing(broker, tmp_path):
    cli = Commands(broker.url, tmp_path)
    with broker:
        load = Load(broker.url)
        async with load.app, load.app.worker(queues=["load"], concurrency=SLOTS):
            producing = asyncio.create_task(load.produce(per_producer=1_000_000))
            for command in (["backup"], ["compact", "--yes"]):
                await load.acknowledged(30)
                result = await asyncio.to_thread(cli.run, "admin", *command)
                assert result.code == 0, result.err
            await load.acknowledged(30)
            load.stop_producing()
            await producing
            await load.drained()
    assert load.history.violations() == []
    assert cli.run("admin", "verify", "data/backups", "-o", "json").json["jobCount"] >= 30
