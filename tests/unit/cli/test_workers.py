"""Listing, draining and running workers."""

import contextlib
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from anvilmq.app import Anvil
from anvilmq_cli.connections import Connection
from anvilmq_cli.exits import CommandExit, UsageError
from anvilmq_cli.workers import startup, worker_logs
from anvilmq_cli.workers.commands import _view
from anvilmq_proto.v1 import worker_service_pb2 as workers
from tests.unit.cli.broker import NOW_MS

WORKER = workers.Worker(
    identity=workers.WorkerIdentity(worker_id="w1", name="blue", sdk="python", sdk_version="1.0"),
    pools=[
        workers.Pool(id=1, queues=["a", "b"], concurrency=8),
        workers.Pool(id=2, queues=["pdf"], concurrency=2),
    ],
    running=3,
    connected_at_ms=NOW_MS - 61_000,
    session=True,
)


def test_list_filters_workers_by_queue(job_id, shell, broker):
    broker.claim()
    header, row = shell.run("worker list --queue mail").lines
    assert header == "ID NAME STATE QUEUES RUNNING SLOTS AGE"
    assert row.startswith("w1 - polling mail")
    assert shell.run("worker list --queue other").out == ""


def test_busy_polling_worker_is_listed_and_explains_its_jobs(shell, broker):
    broker.add(policy={"lease_ms": 600_000})
    lease = broker.claim()
    waiting = broker.add()
    broker.advance(180)
    assert shell.run("worker list").lines[1].startswith("w1 - polling mail 1")
    assert "no worker" not in shell.run(f"job why {waiting}").out
    silence = "that worker polls for jobs, and its last known call was 3m ago"
    assert silence in shell.run(f"job why {lease['job_id']}").out
    broker.call("RenewLeases", leases=[lease])
    assert "that worker" not in shell.run(f"job why {lease['job_id']}").out


def test_drain_sends_the_reason_and_reports_an_unknown_worker(shell, broker):
    assert shell.run("worker drain w1 --reason upgrade").code == 3
    assert broker.requests("DrainWorker") == [
        workers.DrainWorkerRequest(worker_id="w1", reason="upgrade")
    ]


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Change to a temporary directory, and unload the modules imported from it afterwards."""
    monkeypatch.chdir(tmp_path)
    before = set(sys.modules)
    path = list(sys.path)
    yield tmp_path
    sys.path[:] = path
    for name in set(sys.modules) - before:
        if name.startswith("shop"):
            del sys.modules[name]


APP = """
from anvilmq.app import Anvil
broker = Anvil()
other = 1

@broker.job(queue="a")
async def one(job, args: None) -> None: ...

@broker.job(queue="b")
async def two(job, args: None) -> None: ...
"""


def test_app_is_imported_from_the_current_directory(directory):
    (directory / "shop_jobs.py").write_text(APP)
    assert isinstance(startup.load_app("shop_jobs:broker"), Anvil)


@pytest.mark.parametrize(
    ("target", "message"),
    [
        ("shop_jobs", "such as shop.jobs:app"),
        ("shop_jobs:app", "shop_jobs:app does not exist; try shop_jobs:broker"),
        ("shop_jobs:other", "is not an Anvil app; try shop_jobs:broker"),
        ("shop_nothing:app", "module 'shop_nothing' not found"),
        ("shop_jobs.deep:app", "module 'shop_jobs.deep' not found"),
    ],
)
def test_missing_app_error_suggests_a_remedy(directory, target, message):
    (directory / "shop_jobs.py").write_text(APP)
    with pytest.raises(UsageError) as caught:
        startup.load_app(target)
    assert message in str(caught.value)


def test_app_without_jobs_is_rejected(directory):
    (directory / "shop_app.py").write_text("from anvilmq import Anvil\napp = Anvil()\n")
    (directory / "shop_jobs.py").write_text(
        "from shop_app import app\n@app.job(queue='a')\nasync def one(job, args: None): ...\n"
    )
    with pytest.raises(UsageError, match="shop_app:app has no jobs; use the module that defines"):
        startup.load_app("shop_app:app")
    assert len(startup.load_app("shop_jobs:app").registry) == 1


def test_import_error_shows_only_user_frames(directory):
    (directory / "shop_bad.py").write_text("import shop_worse\n")
    (directory / "shop_worse.py").write_text("import shop_missing\n")
    with pytest.raises(CommandExit) as caught:
        startup.load_app("shop_bad:app")
    assert caught.value.exit_code == 1
    text = str(caught.value)
    assert "shop_worse.py" in text
    assert "No module named 'shop_missing'" in text
    assert "importlib" not in text
    assert "startup.py" not in text


class RecordingWorker:
    """Records the worker's constructor arguments instead of running jobs."""

    arguments: dict[str, Any]

    def __init__(self, app: Anvil, **settings: Any) -> None:
        self.id = "w1"
        type(self).arguments = {"app": app, **settings}

    def run(self) -> None:
        """Return immediately."""


def test_options_are_passed_to_the_worker(shell, monkeypatch, directory):
    (directory / "shop_jobs.py").write_text(APP)
    monkeypatch.setattr(startup, "Worker", RecordingWorker)
    monkeypatch.setattr(worker_logs, "configured", lambda *_: contextlib.nullcontext())
    flags = "--queues a,pdf --pool pdf=2 --concurrency 3 --prefetch 0 --grace 10s --http :8081 --name blue"
    assert shell.run("worker", "run", "shop_jobs:broker", *flags.split()).code == 0
    arguments = RecordingWorker.arguments
    assert isinstance(arguments.pop("app"), Anvil)
    assert arguments == {
        "isolation": "none",
        "import_path": "shop_jobs:broker",
        "max_jobs": None,
        "max_memory": None,
        "max_hung": 8,
        "queues": ["a", "pdf"],
        "pools": {"pdf": 2},
        "concurrency": 3,
        "prefetch": 0,
        "grace": "10s",
        "http": ":8081",
        "name": "blue",
    }
    shell.run("worker", "run", "shop_jobs:broker")
    assert RecordingWorker.arguments["queues"] == ["a", "b"]


def test_at_least_one_queue_must_have_a_handler(shell, monkeypatch, directory):
    (directory / "shop_jobs.py").write_text(APP)
    monkeypatch.setattr(startup, "Worker", RecordingWorker)
    monkeypatch.setattr(worker_logs, "configured", lambda *_: contextlib.nullcontext())
    RecordingWorker.arguments = {}
    result = shell.run("worker", "run", "shop_jobs:broker", "--queues", "imags", "--pool", "pdf=1")
    assert result.code == 2
    assert re.match(r"error: --queues: .*imags, pdf.*a, b", result.err)
    assert not RecordingWorker.arguments
    result = shell.run("worker", "run", "shop_jobs:broker", "--queues", "a,imags")
    assert result.code == 0
    assert RecordingWorker.arguments["queues"] == ["a", "imags"]


def test_url_option_overrides_the_app():
    app = Anvil("localhost:1")
    startup.connect(app, Connection())
    with app:
        assert app.client.settings.address == "localhost:1"
    startup.connect(app, Connection(url="localhost:2"))
    with app:
        assert app.client.settings.address == "localhost:2"


@pytest.mark.parametrize(
    "flags", ["--pool pdf", "--pool pdf=0", "--queues a,,b", "--grace 5", "--concurrency 0"]
)
def test_invalid_worker_option_is_rejected(shell, directory, flags):
    (directory / "shop_jobs.py").write_text(APP)
    result = shell.run("worker", "run", "shop_jobs:broker", *flags.split())
    assert result.code == 2
    assert flags.split(maxsplit=1)[0] in result.err


def test_worker_row_combines_its_pools():
    cells = [column.cell(WORKER) for column in _view(NOW_MS).columns if not column.wide]
    assert cells == ["w1", "blue", "session", "a,b,pdf", "3", "10", "1m1s"]


def test_reload_points_to_the_command_that_has_it(shell):
    result = shell.run("worker run shop:app --reload")
    assert result.code == 2
    assert "anvilmq dev --app MODULE:APP --reload" in result.err
