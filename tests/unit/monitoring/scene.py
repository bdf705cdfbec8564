"""A broker on a small volume, with the dashboard, the CLI and a monitor as its observers."""

import asyncio
import json
import re
import shlex
from contextlib import asynccontextmanager, suppress

from anvilmq import errors
from anvilmq._transport.channel import Channel
from anvilmq.admin import Admin
from anvilmq_broker.backup import manager
from anvilmq_broker.engine.inproc import InprocEngine
from anvilmq_broker.store.db.libsql import volume
from anvilmq_cli import main
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal
from tests.support import databases
from tests.support.chat import running_chat
from tests.support.clock import FakeClock
from tests.support.dashboard_site import running_site
from tests.support.rng import SeededRandom
from tests.support.store_driver import file_store
from tests.unit.cli.shell import Stream
from tests.unit.monitoring.watched import BrokerTime, Watched

MIB = 1 << 20
_NEED_CONFIRMATION = ("job retry", "job redrive", "schedule repair")


class Volume:
    """Has 64 MiB more than the minimum free space, less the size of `other_files`."""

    def __init__(self, directory):
        self.directory = directory
        self.other_files = 0

    def space(self, _):
        total = volume.floor_bytes(0) + 64 * MIB
        return total - sum(volume.sizes(self.directory).values()) - self.other_files, total


class Scene(Watched):
    async def cli(self, command):
        """Run a command line that starts with `anvilmq`, and return its exit code and output."""

        @asynccontextmanager
        async def open_admin(_):
            channel = Channel(self.site.settings)
            yield Admin(channel, timeout_s=60)
            await channel.close()

        out = Stream()
        terminal = Terminal(Stream(), out, Stream())
        environment = Environment(terminal, open_admin, lambda: BrokerTime(self.clock))
        arguments = [*shlex.split(command)[1:], "--url", self.site.settings.address]
        code = await asyncio.to_thread(main.run, arguments, environment)
        return code, out.buffer.getvalue().decode()

    async def doctor(self):
        """Return the exit code of `doctor --strict`, and its problems by kind."""
        code, out = await self.while_polling(self.cli("anvilmq doctor --strict -o json"))
        return code, {problem["kind"]: problem for problem in json.loads(out)["problems"]}

    async def dashboard(self):
        """Return the kinds under "Needs attention"."""
        await self.site.sign_in()
        return set(re.findall(r'data-kind="(\w+)"', (await self.site.http.get("/")).text))

    async def follow(self, start, **placeholders):
        """Run the command of the current remedy that begins with these words."""
        command = re.search(f"`(anvilmq {start}[^`]*)`", self.remedy)[1]
        for placeholder, value in placeholders.items():
            command = command.replace(placeholder, value)
        if start in _NEED_CONFIRMATION:
            command += " --yes"
        code, output = await self.while_polling(self.cli(command))
        assert code == 0, command
        return output

    async def while_polling(self, call):
        """Await a call that may need the broker to look at its backup's process."""
        task = asyncio.ensure_future(call)
        while not (await asyncio.wait([task], timeout=0.1))[0]:
            if self.backups._task is not None or self.backups._inspections.is_busy:
                await self.engine.advance(manager.POLL_MS)
        return task.result()

    async def try_to_add(self, queue):
        with suppress(errors.CallError):
            await self.add(queue)


@asynccontextmanager
async def running_scene(directory):
    data = directory / "data"
    data.mkdir()
    databases.skip_migrations(data)
    clock = FakeClock()
    disk = Volume(data)
    store = file_store(
        data,
        rng=SeededRandom(),
        durability="relaxed",
        free_space=disk.space,
        monotonic=lambda: clock.monotonic_ms() / 1_000,
    )
    policy = manager.Policy(location=str(directory / "backups"))
    backups = manager.BackupManager(store.database, policy, clock, lambda: False)
    engine = InprocEngine(store, clock, held=True, file_tasks=backups)
    async with running_chat() as chat, running_site(engine=engine, clock=clock) as site:
        scene = Scene(site.admin, engine, clock, chat, directory)
        scene.site = site
        scene.store = store
        scene.disk = disk
        scene.backups = backups
        scene.backup_location = directory / "backups"
        try:
            yield scene
        finally:
            backups.close()
