"""The restore pod's command, and `restoreFrom: auto`, with real brokers."""

import inspect
import json
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec, UpsertScheduler
from anvilmq_broker.store.db.libsql import drivers
from anvilmq_operator import restore_script
from tests.e2e.cli.commands import Commands
from tests.support import bundles
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver, file_store


def run_pod(cli, data, source, request_id, *flags):
    """Run the script as the pod does."""
    arguments = [f"--data-dir={data}", f"--source={source}", f"--id={request_id}", *flags]
    command = [sys.executable, "-c", inspect.getsource(restore_script), *arguments]
    environment = cli.environment | {"PATH": str(Path(sys.executable).parent)}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_backup_on_the_data_volume_is_restored_and_the_previous_database_returns(broker, tmp_path):
    cli, data = Commands(broker.url, tmp_path), tmp_path / "data"
    with broker:
        first = cli.run("add", "mail", "first").out.strip()
        backup = cli.run("admin", "backup").out.strip()
        second = cli.run("add", "mail", "second").out.strip()

    refused = run_pod(cli, data, data / "backups/missing.db", "r0")
    assert refused.returncode == restore_script.EXIT_REFUSED
    assert refused.stderr.startswith(f"{data}/backups/missing.json does not exist")
    assert not (data / "replaced").exists()

    assert run_pod(cli, data, backup, "r1").returncode == 0
    with broker:
        assert cli.run("job", "list", "-o", "name").out.split() == [first]
        report = cli.run("doctor").out
    assert f"ago from {Path(backup).name}" in report
    assert "restores have kept earlier databases: replaced/r1" in report
    assert re.search(r"replaced/r1 \(0\.[1-9] MiB\)", report)
    assert "`rm -r replaced/r1` in the broker's data directory" in report

    assert run_pod(cli, data, "replaced/r1", "r2").returncode == 0
    with broker:
        assert cli.run("job", "list", "-o", "name").out.split() == [second, first]
    assert [path.name for path in (data / "replaced").iterdir()] == ["r2"]


@pytest.mark.parametrize("flags", [[], ["--hold"]])
def test_return_to_a_replaced_database_skips_the_ticks_that_its_replacement_ran(tmp_path, flags):
    def open_store(directory):
        return StoreDriver(
            lambda: file_store(directory, rng=SeededRandom(), connect=drivers.connect), clock
        )

    clock, data = FakeClock(1_000_000), tmp_path / "data"
    replaced = open_store(data / "replaced/r1")
    replaced.send(UpsertScheduler("billing", SchedulerSpec(every_ms=60_000, job=bundles.new_job())))
    replaced.store.stop()
    returned_at_ms = time.time() * 1_000

    assert run_pod(Commands("", tmp_path), data, "replaced/r1", "r2", *flags).returncode == 0

    returned = open_store(data)
    returned.store.stop()
    (tick,) = returned.opening.ticks
    assert tick.due_ms > returned_at_ms
    assert returned.opening.restore_held_at_ms


def test_broker_starts_empty_only_if_its_location_has_been_listed_and_has_no_backup(
    broker, tmp_path
):
    cli, data, location = Commands(broker.url, tmp_path), tmp_path / "data", tmp_path / "backups"
    auto = {"ANVILMQ_RESTORE_FROM": str(location), "ANVILMQ_RESTORE_ALLOW_EMPTY": "1"}
    broker.settings |= auto | {"ANVILMQ_BACKUP_LOCATION": str(location)}
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert not data.exists()

    location.mkdir()
    with broker:
        job = cli.run("add", "mail", "send").out.strip()
        backup = Path(cli.run("admin", "backup").out.strip())
    shutil.rmtree(data)
    with broker:
        assert cli.run("job", "list", "-o", "name").out.split() == [job]

    shutil.rmtree(data)
    broker.settings["ANVILMQ_RESTORE_FROM"] = ""
    with broker:
        assert f"no backup in {location} yet, which has {backup.name}" in cli.run("doctor").out


@pytest.mark.parametrize(("allow_empty", "is_scheduled"), [("0", True), ("1", False)])
def test_hold_suspends_backups_only_with_automatic_restores(
    broker, tmp_path, allow_empty, is_scheduled
):
    cli, location = Commands(broker.url, tmp_path), str(tmp_path / "backups")
    broker.settings["ANVILMQ_BACKUP_LOCATION"] = location
    with broker:
        assert cli.run("admin", "backup").code == 0
    shutil.rmtree(tmp_path / "data")
    broker.settings |= {
        "ANVILMQ_RESTORE_FROM": location,
        "ANVILMQ_RESTORE_HOLD": "1",
        "ANVILMQ_RESTORE_ALLOW_EMPTY": allow_empty,
        "ANVILMQ_BACKUP_SCHEDULE": "@every 24h",
    }
    with broker:
        storage = json.loads(cli.run("admin", "storage", "-o", "json").out)
    assert bool(int(storage.get("nextBackupAtMs", 0))) == is_scheduled
