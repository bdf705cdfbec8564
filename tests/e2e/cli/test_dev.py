"""The `dev` command."""

import asyncio
import json
import signal
import time
from pathlib import Path

import httpx
import pytest

from anvilmq import Anvil
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from anvilmq_proto.v1.types_pb2 import JOB_STATE_CANCELLED
from tests.e2e.cli.commands import Commands
from tests.e2e.cli.dev_server import start_dev
from tests.support.broker_process import free_ports


def test_broker_and_worker_run_until_ctrl_c(tmp_path: Path) -> None:
    commands = Commands("", tmp_path)
    running, banner = start_dev(commands, "--app", "shop:app")
    with running:
        result = commands.run("add", "demo", "double", "-d", '{"n": 4}', "--wait")
        assert (result.code, result.out) == (0, "8\n"), result
        assert "double" in httpx.get(f"{banner['dashboard']}jobs", trust_env=False, timeout=60).text
        directory = Path(banner["data"].removesuffix(" (deleted on exit)"))
        assert directory.is_dir()
        stopped = running.stop(signal.SIGINT)
        assert stopped.code == 0, stopped
    assert not directory.exists()
    assert commands.run("job", "list").code == 5


@pytest.mark.parametrize(
    ("flags", "suggestion"), [((), "add demo hello"), (("--app", "shop:app"), "worker list")]
)
def test_banner_suggests_a_sample_job_only_without_an_app(tmp_path, flags, suggestion):
    running, banner = start_dev(Commands("", tmp_path), *flags)
    with running:
        stopped = running.stop(signal.SIGINT)
    assert f"  anvilmq --url {banner['broker']} {suggestion}\n" in stopped.err


def test_reload_survives_a_syntax_error_and_keeps_jobs(tmp_path):
    commands = Commands("", tmp_path)
    module = tmp_path / "shop.py"
    source = module.read_text()
    running, banner = start_dev(commands, "--app", "shop:app", "--reload")
    with running, Anvil(banner["broker"]) as app:
        try:
            double = app.ref("demo", "double")
            assert double.add_sync({"n": 4}).result_sync(timeout="60s") == 8
            module.write_text("def broken(")
            while "waiting for changes" not in running.read_line("stderr"):
                pass
            queued = double.add_sync({"n": 4})
            module.write_text(source.replace("* 2", "* 10"))
            assert queued.result_sync(timeout="60s") == 40
        finally:
            stopped = running.stop(signal.SIGINT)
    assert stopped.code == 0, stopped


def test_reload_requires_an_app(tmp_path):
    result = Commands("", tmp_path).run("dev", "--port", "0", "--reload")
    assert result.code == 2
    assert "--reload: requires --app" in result.err


def test_data_directory_survives_a_restart(tmp_path: Path) -> None:
    commands = Commands("", tmp_path)
    directory = str(tmp_path / "kept")
    running, _ = start_dev(commands, "--data", directory)
    with running:
        job_id = commands.run("add", "q", "n").out.strip()
        assert running.stop(signal.SIGTERM).code == 0
    running, banner = start_dev(commands, "--data", directory)
    with running:
        assert banner["data"] == f"{directory} (persistent)"
        assert commands.run("job", "list", "-o", "name").out.strip() == job_id
        assert running.stop(signal.SIGTERM).code == 0


def test_missing_app_is_reported(tmp_path: Path) -> None:
    commands = Commands("", tmp_path)
    result = commands.run("dev", "--port", "0", "--app", "shop:nothing")
    assert result.code == 2
    assert "shop:nothing does not exist; try shop:app" in result.err


def test_port_in_use_is_reported(tmp_path: Path) -> None:
    commands = Commands("", tmp_path)
    (port,) = free_ports(1)
    with commands.start("dev", "--port", str(port)) as running:
        running.read_line("stdout")
        result = commands.run("dev", "--port", str(port))
        assert result.code == 2
        assert f"--port: cannot listen on port {port}" in result.err
        assert running.stop(signal.SIGINT).code == 0


def test_broker_startup_failure_is_reported(tmp_path: Path) -> None:
    commands = Commands("", tmp_path)
    (tmp_path / "file").write_text("not a directory")
    result = commands.run("dev", "--port", "0", "--data", "file")
    assert result.code == 1
    assert "error: the broker exited unexpectedly" in result.err
    assert "file" in result.err.splitlines()[-2]


def test_restart_without_schedules_leaves_no_missed_tick_to_run(tmp_path):
    def scheduler(name, target):
        spec = {"everySeconds": 1, "concurrencyPolicy": "Allow", **target}
        return {
            "apiVersion": "anvilmq.io/v1alpha1",
            "kind": "JobScheduler",
            "metadata": {"name": name},
            "spec": spec,
        }

    job = {"queue": "demo", "name": "hello"}
    kept = scheduler("kept", {"flow": {"templateRef": {"name": "nightly"}}})
    removed = scheduler("removed", {"jobTemplate": job})
    steps = [{"name": "greet", "job": job}]
    template = kept | {
        "kind": "FlowTemplate",
        "metadata": {"name": "nightly"},
        "spec": {"steps": steps},
    }
    manifest = tmp_path / "nightly.yaml"
    commands = Commands("", tmp_path)
    flags = ("-f", str(manifest), "--data", str(tmp_path / "data"))

    manifest.write_text("\n---\n".join(map(json.dumps, (template, kept, removed))))
    running, _ = start_dev(commands, *flags, "--schedules")
    with running:
        running.stop(signal.SIGINT)
    stopped_ms = time.time_ns() // 1_000_000
    time.sleep(1)

    manifest.write_text("\n---\n".join(map(json.dumps, (template, kept))))
    running, banner = start_dev(commands, *flags)
    with running:
        try:
            jobs = asyncio.run(jobs_created_after(banner["broker"], stopped_ms))
        finally:
            running.stop(signal.SIGINT)
    assert {job.state for job in jobs} <= {JOB_STATE_CANCELLED}


async def jobs_created_after(address, time_ms):
    async with open_admin(Connection(url=address)) as admin:
        return (
            await admin.list_jobs(ListJobsRequest(filter={"created_after_at_ms": time_ms}))
        ).jobs
