"""Runs generated handlers, and records their side effects in files. As a program, it is a worker
with the first version.
"""

import asyncio
import json
import sys
from pathlib import Path

from anvilmq import Anvil, Fail, Job, fixed
from tests.support import handler_programs as programs


class Journal(list):
    """A list of tuples that several processes can append to."""

    def __init__(self, path):
        path.touch()
        super().__init__(tuple(json.loads(line)) for line in path.read_text().splitlines())
        self._path = path

    def append(self, entry):
        super().append(entry)
        with self._path.open("a") as file:
            file.write(f"{json.dumps(entry)}\n")


class SharedWorld(programs.World):
    def __init__(self, stem):
        super().__init__()
        self.effects, self._paths = Journal(Path(f"{stem}.effects")), Journal(Path(f"{stem}.paths"))
        for name, path in self._paths:
            super().took(name, path)

    def took(self, name, path):
        self._paths.append((name, path))


def define(url, version, **options):
    app = Anvil(url)

    @app.job(queue="q")
    async def child(job: Job, arguments: tuple[str, str, bool]) -> str:
        stem, name, fails = arguments
        SharedWorld(stem).effects.append((name, name))
        if fails:
            raise Fail(name)
        return name.upper()

    @app.job(queue="q", max_attempts=programs.MAX_TRIES, backoff=fixed("1ms"), **options)
    async def generated(job: Job, arguments: tuple[str, list]) -> list:
        async def call(_, name, fails):
            return await job.call(name, child.spec((stem, name, fails)))

        async def disturb(point, *, can_suspend):
            pass

        stem, program = arguments
        return await programs.Interpreter(job, SharedWorld(stem), call, disturb, version).run(
            program
        )

    return app, generated


async def main(url):
    app, _ = define(url, 1)
    async with app, app.worker():
        await asyncio.to_thread(sys.stdin.read)


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1]))
