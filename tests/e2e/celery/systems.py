"""Starts Celery on Redis, or the same application on AnvilMQ with a database as its result
backend.
"""

import contextlib
import json
import os
import signal
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path
from unittest import mock

from celery.backends.database.session import SessionManager

from anvilmq import Anvil
from anvilmq_proto.v1.worker_service_pb2 import ListWorkersRequest, ListWorkersResponse
from tests.compatibility import released_brokers
from tests.e2e.celery import tasks
from tests.support import git_history, redis_server
from tests.support.broker_process import BrokerProcess
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
BIN = Path(sys.executable).parent
APP = "tests.e2e.celery.tasks"
WAIT_S = 120


def get(result):
    """Return a task's value or exception."""
    wait_until(result.ready)
    return result.get(timeout=WAIT_S, interval=0.03, propagate=False)


def fetch(url, data=None):
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            url, data, timeout=60
        ) as response:
            return response.read().decode()
    except urllib.error.HTTPError as error:
        error.close()
        return None
    except OSError:
        return None


def released_path(directory):
    """Extract the previous release from the Git history, and return its import path."""
    source = directory / "released"
    source.mkdir(exist_ok=True)
    return released_brokers.extract(git_history.PREVIOUS_RELEASE, source)


class System(contextlib.ExitStack):
    def __init__(self, name, directory, broker_settings=None, **settings):
        super().__init__()
        self.name, self.directory, self.cwd, self.environment = name, directory, ROOT, {}
        self.module = APP
        (directory / "programs.log").touch()
        self.callback(lambda: print(self.log[-3_000:]))  # pytest shows this if the test fails.
        if name == "redis":
            self._redis = self.enter_context(contextlib.ExitStack())
            self._port = self._redis.enter_context(redis_server.serve(directory))
            url = f"redis://127.0.0.1:{self._port}"
            self.settings = {"broker_url": url, "result_backend": url}
        else:
            self.broker = self.enter_context(BrokerProcess(directory, settings=broker_settings))
            self.anvil = self.enter_context(Anvil(self.broker.url))
            backend = f"db+sqlite:///{directory}/results.db?timeout=60"
            self.settings = {
                "broker_url": f"anvilmq://{self.broker.url}",
                "result_backend": backend,
            }
        # By default, Celery kills a pool process that needs more than four seconds to start.
        self.settings |= {"worker_proc_alive_timeout": 600} | settings
        self.app = self.enter_context(tasks.create_app(self.settings))
        if self.settings["result_backend"].startswith("db+"):
            # Workers would otherwise race to create the tables.
            self.app.backend.ResultSession(SessionManager()).close()

    def _environment(self, settings):
        return (
            os.environ | {"SHOP_SETTINGS": json.dumps(self.settings | settings)} | self.environment
        )

    def run(self, program, *arguments, **settings):
        command, environment = [BIN / program, *arguments], self._environment(settings)
        return subprocess.run(
            command, cwd=self.cwd, env=environment, capture_output=True, text=True, check=False
        )

    def start(self, program, *arguments, stdout=None, **settings):
        with (self.directory / "programs.log").open("a") as log:
            options = {
                "cwd": self.cwd,
                "env": self._environment(settings),
                "stdout": stdout or log,
                "stderr": log,
            }
            process = subprocess.Popen(
                [BIN / program, *arguments], start_new_session=True, **options
            )
        self.callback(kill, process)
        return process

    def start_worker(self, *flags, **settings):
        return self.start(
            "celery",
            "-A",
            self.module,
            "worker",
            "--without-mingle",
            "--without-gossip",
            *flags,
            **settings,
        )

    def launch_worker(self, *flags, **settings):
        return self.start("anvilmq", "worker", "celery", "-A", APP, *flags, **settings)

    def launch_released_worker(self, *flags):
        with mock.patch.dict(self.environment, PYTHONPATH=released_path(self.directory)):
            return self.start("anvilmq", "worker", "celery", "-A", APP, *flags)

    @contextlib.contextmanager
    def outage(self):
        if self.name == "redis":
            self._redis.close()
            yield
            self._redis.enter_context(redis_server.serve(self.directory, self._port))
        else:
            self.broker.kill_all()
            yield
            self.broker.start()

    def worker_names(self):
        page = self.anvil.client.call(ListWorkersResponse, ListWorkersRequest()).result()
        return [worker.identity.name for worker in page.workers]

    @property
    def log(self):
        return (self.directory / "programs.log").read_text()


def kill(process):
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()
