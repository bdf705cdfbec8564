"""Runs `anvilmq try` and `anvilmq dev` as processes, and asks the container engine what they have
left.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
from pathlib import Path

from anvilmq import Anvil
from tests.support.environment import without_settings
from tests.support.waiting import wait_until

TIMEOUT_S = 240


class Command:
    """One running command, whose output goes to files."""

    def __init__(self, process, stdout, stderr):
        self.process = process
        self._stdout = stdout
        self._stderr = stderr

    @property
    def out(self):
        return self._stdout.read_text()

    @property
    def err(self):
        return self._stderr.read_text()

    def wait_for(self, text):
        wait_until(
            lambda: text in self.out + self.err or self.process.poll() is not None,
            timeout=TIMEOUT_S,
        )
        assert text in self.out + self.err, f"exit code {self.process.poll()}:\n{self.err}"

    def wait(self):
        return self.process.wait(TIMEOUT_S)


class Laptop(contextlib.AbstractContextManager):
    """A directory, with its own lock files, in which commands use the environment's container
    engine.
    """

    def __init__(self, directory, environment=None):
        self.directory = directory
        self._environment = without_settings(environment or os.environ) | {
            "XDG_STATE_HOME": str(directory / "state")
        }
        assert "CLUSTER_ENGINE" in self._environment, "run these tests with `make e2e-local`"
        self._commands = []

    def __exit__(self, *_):
        for command in self._commands:
            command.process.send_signal(signal.SIGTERM)
            command.wait()

    def start(self, *arguments, stdin=subprocess.DEVNULL):
        stdout, stderr = (
            self.directory / f"{len(self._commands)}.{name}" for name in ("out", "err")
        )
        with stdout.open("w") as out, stderr.open("w") as err:
            process = subprocess.Popen(
                [Path(sys.executable).with_name("anvilmq"), *arguments],
                cwd=self.directory,
                env=self._environment,
                stdin=stdin,
                stdout=out,
                stderr=err,
            )
        self._commands.append(Command(process, stdout, stderr))
        return self._commands[-1]

    def run(self, *arguments, code=0):
        command = self.start(*arguments)
        assert command.wait() == code, command.err
        return command

    @contextlib.contextmanager
    def dev(self, *arguments):
        """Yield `anvilmq dev` and an app that is connected to it, and stop it afterwards."""
        command = self.start("dev", "--port=0", "--no-dashboard", *arguments)
        command.wait_for("Press Ctrl-C")
        with Anvil(re.search(r"broker +(\S+)", command.out)[1]) as app:
            yield command, app
        command.process.send_signal(signal.SIGINT)
        assert command.wait() == 0, command.err

    def engine(self, *arguments):
        program = self._environment["CLUSTER_ENGINE"]
        return subprocess.check_output([program, *arguments], env=self._environment, text=True)

    def owners(self):
        """Return the IDs of the commands that are running, or that were killed."""
        return {path.stem for path in (self.directory / "state/anvilmq").glob("*.lock")}

    def objects(self, owner):
        """Return the names of a command's containers and volumes."""
        selector = f"--filter=label=anvilmq.io/local-owner={owner}"
        containers = self.engine("ps", "--all", "--format={{.Names}}", selector)
        return [*containers.split(), *self.engine("volume", "ls", "--quiet", selector).split()]
