"""A Django project with gunicorn, a worker and PostgreSQL."""

import http.client
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from anvilmq import Anvil, JobFailed
from tests.e2e.docs.snippets import Command, Shell
from tests.support import postgres
from tests.support.broker_process import BrokerProcess, free_ports
from tests.support.waiting import wait_until


@pytest.fixture
def broker(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        yield broker


@pytest.fixture
def app(broker):
    with Anvil(broker.url) as app:
        yield app


@pytest.fixture
def shell(tmp_path, url, broker):
    settings = {
        "ANVILMQ_URL": broker.url,
        "DATABASE_URL": url,
        "DJANGO_SETTINGS_MODULE": "shop.settings",
        "PYTHONPATH": str(Path(__file__).parent / "django_project"),
        # gunicorn creates its control socket in one of these directories.
        "HOME": str(tmp_path),
        "XDG_RUNTIME_DIR": str(tmp_path),
    }
    with Shell(tmp_path, settings) as shell:
        shell.type(Command("django-admin migrate --run-syncdb", "…"))
        yield shell


def post(port, path):
    while True:
        with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=90)) as connection:
            try:
                connection.request("POST", path)
                return connection.getresponse().status
            except ConnectionRefusedError:  # The server is still starting.
                time.sleep(0.1)


def count_shipped_once(app, handler):
    return app.ref("audits", handler).add_sync(None, max_attempts=1).result_sync(timeout="90s")


@pytest.mark.parametrize(
    "flags",
    [
        pytest.param("--preload", marks=pytest.mark.thorough),
        pytest.param("-k gevent", marks=pytest.mark.thorough),
        "--preload -k gevent -c patch.py",
    ],
)
def test_gunicorn_adds_each_committed_job_exactly_once(shell, app, flags, tmp_path):
    # Django's connections require gevent's patches to be applied before the project is preloaded.
    (tmp_path / "patch.py").write_text("import gevent.monkey; gevent.monkey.patch_all()")
    (port,) = free_ports(1)
    shell.leave_running(
        f"gunicorn shop.wsgi --workers 2 --timeout 90 --bind 127.0.0.1:{port} {flags}"
    )
    shell.leave_running("anvilmq worker run shop.worker:app")
    with ThreadPoolExecutor(10) as pool:
        assert set(
            pool.map(lambda path: post(port, path), ["/rollback"] * 5 + ["/commit"] * 50)
        ) == {200}
    with app.events(queues=["orders"], kinds=["completed", "failed"], cursor="oldest") as events:
        assert {event.kind for event in itertools.islice(events, 1_000)} == {"completed"}
    assert sum(app.queue("orders").info_sync().counts.values()) == 1_000
    assert count_shipped_once(app, "count") == count_shipped_once(app, "count_async") == 1_000


@pytest.mark.parametrize("isolation", ["none", "process"])
def test_worker_survives_a_database_restart(shell, app, isolation):
    shell.leave_running(
        f"anvilmq worker run shop.worker:app --concurrency 1 --isolation {isolation}"
    )
    handlers = ["count", "count_async"]
    assert [count_shipped_once(app, handler) for handler in handlers] == [0, 0]
    for during_outage in ([], handlers):
        postgres.server().crash()
        try:
            for handler in during_outage:
                with pytest.raises(JobFailed, match="OperationalError"):
                    count_shipped_once(app, handler)
        finally:
            postgres.server().start()
        assert [count_shipped_once(app, handler) for handler in handlers] == [0, 0]


def test_step_gets_a_new_connection(shell, app):
    def run(handler, payload=None):
        return app.ref("audits", handler).add_sync(payload).result_sync(timeout="90s")

    shell.leave_running("anvilmq worker run shop.worker:app")
    assert run("own_transaction", "SELECT 1 / 0") == 1
    assert run("own_transaction", "SELECT pg_terminate_backend(pg_backend_pid())") == 2
    assert run("reconnect") == 3
    assert run("reconnect_async") == 4


def test_job_is_held_before_a_step_in_a_transaction(shell, app):
    shell.leave_running("anvilmq worker run shop.worker:app")
    handle = app.ref("audits", "step_in_transaction").add_sync(None)
    wait_until(lambda: handle.info_sync().blocked)
    assert "Move the transaction inside one step" in handle.info_sync().blocked
