"""Runs `anvilmq dashboard --api` as a process of its own."""

import subprocess
import sys
from typing import Self

from tests.support.broker_process import free_ports
from tests.support.environment import without_settings


class ApiServer:
    def __init__(self, broker_url: str, *flags: str) -> None:
        [self.port] = free_ports(1)
        self.url = f"http://127.0.0.1:{self.port}/"
        self._arguments = [
            "dashboard",
            "--api",
            f"--url={broker_url}",
            f"--port={self.port}",
            *flags,
        ]

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        environment = without_settings()
        command = [sys.executable, "-m", "anvilmq_cli", *self._arguments]
        self.process = subprocess.Popen(command, env=environment, stdout=subprocess.PIPE, text=True)
        assert self.process.stdout is not None
        assert self.process.stdout.readline().startswith(self.url)

    def kill(self) -> None:
        self.process.kill()
        self.process.communicate()
