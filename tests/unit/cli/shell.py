"""Runs CLI commands in the test process with in-memory streams."""

import io
import json
import re
import shlex
from contextlib import asynccontextmanager
from typing import NamedTuple

from anvilmq.admin import Admin
from anvilmq_cli import main
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal


class Stream(io.TextIOWrapper):
    def __init__(self, text="", *, tty=False):
        data = text.encode() if isinstance(text, str) else text
        super().__init__(io.BytesIO(data), encoding="utf-8", newline="", write_through=True)
        self._tty = tty

    def isatty(self):
        return self._tty


class Result(NamedTuple):
    code: int
    out: str
    err: str

    @property
    def json(self):
        return json.loads(self.out)

    @property
    def err_without_times(self):
        """The stderr of `schedule lint`, without each schedule's description and next times."""
        return re.sub(r"(?m)^.+\n  next: .+\n", "", self.err)

    @property
    def lines(self):
        """The lines of stdout without their alignment padding."""
        return [" ".join(line.split()) for line in self.out.splitlines()]


class Shell:
    def __init__(self, broker):
        self._broker = broker
        self.connections = []

    def run(self, command="", *arguments, stdin="", tty=False):
        """Run `anvilmq`. The command is split into words, and further arguments are passed
        unchanged.
        """
        out, err = Stream(tty=tty), Stream(tty=tty)
        environment = Environment(
            Terminal(Stream(stdin, tty=tty), out, err), self._open_admin, lambda: self._broker
        )
        code = main.run([*shlex.split(command), *arguments], environment)
        return Result(
            code,
            out.buffer.getvalue().decode(errors="surrogateescape"),
            err.buffer.getvalue().decode(),
        )

    @asynccontextmanager
    async def _open_admin(self, connection):
        self.connections.append(connection)
        yield Admin(self._broker, timeout_s=connection.timeout_s)
