"""The benchmark's node. A pod waits for the number of seconds in its variable SECONDS, and prints
its variable ITEM.

It then fails if that item is one of `Kubelet.failing`.
"""

import asyncio
import contextlib
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from bench.pod_scale import api
from bench.pod_scale.control_plane import NAMESPACE, ControlPlane
from bench.pod_scale.node import JOB_NAME, Container, Node, Program, variables
from tools.cluster.kubectl import Object

NODE: Final = "simulated"


class Kubelet(Node):
    """Simulates the pods of the benchmark's namespace on its own thread.

    Attributes:
        starts: The number of pods that were started for each item.
        logs_read: The items whose log has been read to its end.
        failing: The items whose pods fail.
        exited: The number of pods that have exited by themselves.
        finished_jobs: The Jobs whose pod has exited, and that are not being deleted yet.
        peak_finished_jobs: The largest size of `finished_jobs` so far.
    """

    def __init__(self, plane: ControlPlane) -> None:
        super().__init__(plane, NAMESPACE, NODE)
        self.starts = Counter[str]()
        self.logs_read = set[str]()
        self.failing = set[str]()
        self.exited = 0
        self.finished_jobs = set[str]()
        self.peak_finished_jobs = 0
        self._deleted_jobs = set[str]()
        self._stopping = threading.Event()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Simulate the node until the block ends."""
        with ThreadPoolExecutor(1) as thread:
            self._outcome = thread.submit(asyncio.run, self._serve_until_stopped())
            try:
                yield
            finally:
                self._stopping.set()
                self._outcome.result()

    def check(self) -> None:
        """Raise the error that stopped the simulation, if there is one."""
        if self._outcome.done():
            self._outcome.result()

    def choose_program(self, pod: Object) -> Program:
        environment = variables(pod)
        item = environment["ITEM"]
        return Program(
            float(environment["SECONDS"]), item, exit_code=1 if item in self.failing else 0
        )

    def on_start(self, container: Container) -> None:
        self.starts[container.program.output] += 1

    async def on_exit(self, container: Container) -> None:
        job = container.pod["metadata"]["labels"][JOB_NAME]
        if job not in self._deleted_jobs:
            self.finished_jobs.add(job)
            self.peak_finished_jobs = max(self.peak_finished_jobs, len(self.finished_jobs))
        if container.exit_code is not None:
            self.exited += 1

    def on_log_read(self, container: Container) -> None:
        self.logs_read.add(container.program.output)

    async def _serve_until_stopped(self) -> None:
        async with api.connect(self._plane) as client, asyncio.TaskGroup() as tasks:
            watches = [
                tasks.create_task(self.serve(client)),
                tasks.create_task(self._follow_jobs(client)),
            ]
            while not self._stopping.is_set():  # noqa: ASYNC110 - another thread sets it
                await asyncio.sleep(0.2)
            for watch in watches:
                watch.cancel()

    async def _follow_jobs(self, client: api.Api) -> None:
        async for change, job in client.watch(api.path(NAMESPACE, "jobs"), api.METADATA_ONLY):
            if change == "DELETED" or "deletionTimestamp" in job["metadata"]:
                self._deleted_jobs.add(job["metadata"]["name"])
                self.finished_jobs.discard(job["metadata"]["name"])
