"""Copies the output of an attempt's pods to the job's log."""

import asyncio
import re
from typing import Any, Final

import aiohttp

from anvilmq.context import MAX_LINE_BYTES, Job
from anvilmq_handlers.output import LineSplitter, LogWriter
from anvilmq_operator.plan.pods import Live
from anvilmq_operator.runner.cluster import RETRY_S, Cluster
from anvilmq_operator.runner.time_limits import give_up_after
from anvilmq_pods import pod_status
from anvilmq_pods.notes import Notes

LINE: Final = re.compile(rb"(\d{4}-[\d-]+T[\d:]+\.\d{9}(?:Z|[+-][\d:]+)) (.*)", re.DOTALL)
"""The kubelet's timestamps have a fixed width, so they can be compared as text."""
_FINAL_TRIES: Final = 3


class PodLog:
    """Follows the containers of one pod.

    The job's progress names the pod and records the time of each container's last copied line. The
    worker sends it together with those lines, so a runner that adopts the pod continues where the
    previous one stopped.

    Attributes:
        last_lines: The last line of each container's latest stream, with its timestamp, if a
            newline ended it.
    """

    def __init__(self, cluster: Cluster, job: Job, notes: Notes, pod: Live) -> None:
        self.name: str = pod["metadata"]["name"]
        self.writer = LogWriter(job, notes.save)
        self.last_lines: dict[str, bytes] = {}
        self._cluster = cluster
        self._job = job
        self._pod = pod
        self._updated = asyncio.Event()
        self._has_pod_ended = False
        is_adopted = notes.progress.pod == self.name
        self._positions = notes.progress.log_positions if is_adopted else {}
        self._has_prefix = (
            len(pod["spec"]["containers"]) + len(pod["spec"].get("initContainers", ())) > 1
        )
        job.log(f"{'resuming' if is_adopted else 'running in'} pod {self.name}")
        notes.progress.pod = self.name
        notes.progress.log_positions = self._positions
        notes.save()

    def update(self, pod: Live | None) -> None:
        """Record the pod's latest state. None means that it has been deleted or replaced."""
        self._pod = pod or self._pod
        self._has_pod_ended = pod is None or pod_status.is_finished(pod)
        # Wake every container's reader, and give them a new event for the next update.
        self._updated.set()
        self._updated = asyncio.Event()

    async def copy(self) -> None:
        """Copy output until the pod has finished."""
        try:
            async with asyncio.TaskGroup() as tasks:
                # Ordinary init containers run one after another. Sidecars and main containers run
                # side by side.
                for name in pod_status.init_containers(self._pod, sidecars=True):
                    tasks.create_task(self._follow(name, restarts=True))
                for name in pod_status.init_containers(self._pod, sidecars=False):
                    await self._follow(name)
                for name in pod_status.main_containers(self._pod):
                    tasks.create_task(self._follow(name))
        finally:
            self.writer.flush()

    async def _follow(self, container: str, *, restarts: bool = False) -> None:
        """Copy one container's output until it has ended. `restarts` means that it can run again
        after it exits.

        A failed read is repeated. Once the container has ended, `_FINAL_TRIES` failures in a row
        end the copying.
        """
        failures = 0
        while True:
            # Taken before the read, so that an update during the read is not missed.
            updated = self._updated
            state = pod_status.container_state(self._pod, container)
            is_final_read = self._has_pod_ended or ("terminated" in state and not restarts)
            has_started = bool(state.keys() - {"waiting"})
            error = ""
            if has_started:
                error = await self._read(container, follow=not is_final_read)
            if error:
                failures += 1
            else:
                failures = 0
            if failures == _FINAL_TRIES:
                self._job.log(
                    f"cannot read the log of container {container}: {error}", level="warning"
                )
            if is_final_read and (not error or failures >= _FINAL_TRIES):
                return
            # Read again when the pod changes, or else after a delay. A stream can end without a
            # change to the pod, when the log is rotated or the kubelet is busy.
            async with give_up_after(self._cluster.clock, RETRY_S):
                await updated.wait()

    async def _read(self, container: str, *, follow: bool) -> str:
        """Copy the lines that are new, and return an error message if that fails."""
        query: dict[str, Any] = {"container": container, "timestamps": "true"}
        copied = self._positions.get(container, "").encode()
        if copied:
            query["sinceTime"] = copied.decode()
        if follow:
            query["follow"] = "true"
        prefix = f"[{container}] ".encode() if self._has_prefix else b""
        splitter = LineSplitter(MAX_LINE_BYTES + 40)
        last = b""

        def write(lines: list[bytes]) -> None:
            nonlocal copied
            # The kubelet reports its own errors as lines without a timestamp.
            for match in filter(None, map(LINE.fullmatch, lines)):
                # sinceTime has a precision of one second, so the stream begins with lines that were
                # already copied.
                if match[1] > copied:
                    copied = b""
                    self._positions[container] = match[1].decode()
                    self.writer.write([prefix + match[2]])

        try:
            async with self._cluster.read_log(self.name, query) as content:
                async for chunk in content.iter_any():
                    write(lines := splitter.feed(chunk))
                    last = lines[-1] if lines else last
        except aiohttp.ClientResponseError as error:
            return "" if error.status == 404 else f"{error.status} {error.message}"
        except aiohttp.SocketTimeoutError:
            return ""  # The container has been quiet for longer than the read timeout.
        except (aiohttp.ClientError, TimeoutError) as error:
            return str(error) or type(error).__name__
        write(rest := splitter.finish())
        self.last_lines[container] = b"" if rest else last
        return ""
