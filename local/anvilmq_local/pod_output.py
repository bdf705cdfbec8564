"""Collects what a pod leaves behind, in the form in which the rules for results and failures read
it.
"""

from collections import deque
from collections.abc import Callable
from typing import Any, Final

import msgspec

from anvilmq.context import MAX_LINE_BYTES, Job
from anvilmq_common.jobs import MAX_RESULT_BYTES
from anvilmq_handlers import output
from anvilmq_pods import pod_status, results
from anvilmq_pods.attempt import RESULT_FROM
from anvilmq_pods.handlers import Handler
from anvilmq_pods.notes import Notes

MAX_MESSAGE_BYTES: Final = 4 << 10
"""The kubelet reads this much from the end of a termination message."""
_KILLED_EXIT_CODE: Final = 137
_FALLBACK_LINES: Final = 80
_FALLBACK_BYTES: Final = 2 << 10


class ContainerLog:
    """Copies one container's output to `echo` and the job's log, and remembers its end."""

    def __init__(self, writer: output.LogWriter, echo: Callable[[str], None], prefix: str) -> None:
        self._echo = echo
        self.last_line: bytes | None = None
        self._writer = writer
        self._prefix = prefix.encode()
        # The last line can be the job's result. Keep one byte more than a result may have, to
        # detect an oversized one.
        self._splitter = output.LineSplitter(MAX_RESULT_BYTES + 1)
        self._recent_line_lengths: deque[int] = deque(maxlen=results.TAIL_LINES)
        self._tail: deque[bytes] = deque(maxlen=_FALLBACK_LINES)

    def feed(self, chunk: bytes) -> None:
        """Add a chunk of output."""
        self._add(self._splitter.feed(chunk))

    def finish(self) -> None:
        """Add the last line, if no newline ended it."""
        self._add(self._splitter.finish())
        self._writer.flush()

    @property
    def longest_earlier(self) -> int:
        """The length of the longest recent line, excluding the last one.

        A container runtime splits long lines into chunks. If an earlier line is as long as a chunk,
        the last line may be only the end of a longer one, and so cannot be trusted as the job's
        result.
        """
        return max(list(self._recent_line_lengths)[:-1], default=0)

    @property
    def tail(self) -> bytes:
        """The end of the output, which can replace the termination message of a failed
        container.
        """
        return b"".join(line + b"\n" for line in self._tail)[-_FALLBACK_BYTES:]

    def _add(self, lines: list[bytes]) -> None:
        """Write complete lines to the job's log, and remember the latest for the result and the
        termination message.
        """
        if not lines:
            return
        self.last_line = lines[-1]
        self._recent_line_lengths.extend(map(len, lines))
        self._tail.extend(line[-_FALLBACK_BYTES:] for line in lines)
        for line in lines:
            text = (self._prefix + line).decode(errors="replace").removesuffix("\r")
            is_cut = len(line) > MAX_RESULT_BYTES
            self._echo(f"{text} [the rest of this line was omitted]" if is_cut else text)
        self._writer.write(self._prefix + line[:MAX_LINE_BYTES] for line in lines)


class PodOutput:
    """The logs and the terminated states of one pod's containers.

    Args:
        writer: Stores the lines, but drops some of a large burst.
        echo: Receives every line.
    """

    def __init__(
        self,
        pod: dict[str, Any],
        job: Job,
        notes: Notes,
        writer: output.LogWriter,
        echo: Callable[[str], None],
    ) -> None:
        self.pod = pod
        self.notes = notes
        self.job_id = job.id
        self._job = job
        self._writer = writer
        self._statuses: list[dict[str, Any]] = []
        containers = [*pod["spec"].get("initContainers", ()), *pod["spec"]["containers"]]
        self.logs: dict[str, ContainerLog] = {}
        for container in containers:
            name = container["name"]
            line_prefix = f"[{name}] " if len(containers) > 1 else ""
            self.logs[name] = ContainerLog(writer, echo, line_prefix)

    @property
    def has_failed(self) -> bool:
        """Whether a container has exited with an error."""
        return any(status["state"]["terminated"]["exitCode"] for status in self._statuses)

    def terminated(self, container: str, exit_code: int, message: bytes, reason: str = "") -> None:
        """Record the end of a container. Its message is cut as the kubelet cuts it."""
        # Truncate twice, as the kubelet does. It reads only the end of the message file, and then
        # keeps as much as fits in this container's share of the pod's limit for messages.
        message = message[-MAX_MESSAGE_BYTES:]
        message = message[: pod_status.message_limit(self.pod)]
        if not reason:
            reason = "Error" if exit_code else "Completed"
        ended = {
            "exitCode": exit_code,
            "reason": reason,
            "message": message.decode(errors="replace"),
        }
        self._statuses.append({"name": container, "state": {"terminated": ended}})

    def result(self, handler: Handler) -> object:
        """Return the result of a pod that has ended. Raises HandlerFailed if a container failed.

        The step's resultFrom setting selects the main container's termination message or the last
        line of its log. If that is unusable, the job still succeeds, and its result is marked as
        unavailable.
        """
        if handler.memory_growth:
            self._assume_memory_kills()
        status = {
            "phase": "Failed" if self.has_failed else "Succeeded",
            "containerStatuses": self._statuses,
        }
        pod = {**self.pod, "status": status}
        if self.has_failed:
            # If the container left no termination message, the error quotes the last log line.
            raise pod_status.failure([pod]).as_error(handler, self.notes, self._writer.last_line)
        container = pod_status.main_containers(pod)[0]
        source = pod["metadata"]["labels"].get(RESULT_FROM)
        log = self.logs[container]
        results.warn_of_killed_processes(pod, self.notes)
        try:
            if source in results.FROM_LOG:
                return self._result_from_log(pod, log, source)
            return results.from_message(self._job, pod, container, source)
        except results.Unusable as error:
            return output.unavailable(self._job, str(error))

    def _assume_memory_kills(self) -> None:
        """Take each SIGKILL for an out-of-memory kill, which Podman and stubs do not report."""
        for status in self._statuses:
            ended = status["state"]["terminated"]
            if ended["exitCode"] == _KILLED_EXIT_CODE:
                ended["reason"] = "OOMKilled"

    def _result_from_log(self, pod: dict[str, Any], log: ContainerLog, result_from: str) -> object:
        """Return the result in the last line of a container's log. Raises Unusable."""
        if log.last_line is None:
            raise results.empty_log(pod["metadata"]["name"])
        line = log.last_line.removesuffix(b"\r")
        # A cluster splits very long log lines, so it rejects a last line that may be the end of a
        # split one. Pass `longest_earlier`, so that a local run applies the same check.
        return results.from_last_line(self.notes, pod, line, log.longest_earlier, result_from)

    def simulate_success(self, result: object) -> None:
        """Record that the main container wrote a stub's result in the step's resultFrom format, and
        exited with 0.

        Raises TypeError if the result does not fit that format.
        """
        container = pod_status.main_containers(self.pod)[0]
        source = self.pod["metadata"]["labels"].get(RESULT_FROM)
        message = b""
        if source == "Fields":
            message = _as_fields({} if result is None else result)
        elif source == "LastLineText":
            text = "" if result is None else result
            if not isinstance(text, str) or "\n" in text:
                raise TypeError(
                    "the step has resultFrom: LastLineText, so its result must be one line of text"
                )
            self.logs[container].feed(f"{text}\n".encode())
        elif source == "LastLine":
            self.logs[container].feed(msgspec.json.encode(result) + b"\n")
        elif result is not None:
            message = msgspec.json.encode(result)
        self.logs[container].finish()
        self.terminated(container, exit_code=0, message=message)

    def simulate_failure(self, error: str, exit_code: int) -> None:
        """Record that the main container printed an error and exited with this code."""
        container = pod_status.main_containers(self.pod)[0]
        self.logs[container].feed(error.encode())
        self.logs[container].finish()
        self.terminated(container, exit_code, message=b"")


def _as_fields(result: object) -> bytes:
    """Encode an object for `resultFrom: Fields`, as lines of `name=text` for printable strings or
    `name:=JSON`.
    """
    # The round trip turns a dataclass or a struct into a dict.
    fields = msgspec.json.decode(msgspec.json.encode(result))
    if not isinstance(fields, dict):
        raise TypeError(
            'the step has resultFrom: Fields, so its result must be an object, such as {"rows": 3}'
        )
    lines = []
    for name, value in fields.items():
        if isinstance(value, str) and value.isprintable():
            lines.append(f"{name}={value}\n".encode())
        else:
            lines.append(f"{name}:=".encode() + msgspec.json.encode(value) + b"\n")
    return b"".join(lines)
