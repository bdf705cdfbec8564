"""A helper process that keeps `kubectl port-forward` running until the plugin exits.

Its arguments are the remote port and the kubectl command. It prints one line, which is either the
local port or kubectl's error. It stops when its standard input becomes readable or closes, so the
tunnel ends even if the plugin is killed.
"""

import re
import subprocess
import sys
import threading
from typing import Final

_RECONNECT_S: Final = 1.0
_REOPEN_TIMEOUT_S: Final = 20.0
_LISTENING: Final = re.compile(r"Forwarding from 127\.0\.0\.1:(\d+)")
# After these errors, kubectl can keep accepting connections without forwarding them.
_STALLED: Final = re.compile(
    r"an error occurred forwarding|error creating \w+ stream", re.IGNORECASE
)


class Forwarder:
    """Reopens the tunnel on the same local port whenever kubectl stalls or exits, as it does when
    the pod restarts.
    """

    def __init__(self, remote_port: str, command: list[str]) -> None:
        self._remote_port = remote_port
        self._command = command
        self._local_port = ""
        self._timeout_s = _REOPEN_TIMEOUT_S
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self._process = self._spawn()

    def run(self) -> None:
        """Forward until `stop` is called. If the first attempt fails, print its error instead of
        retrying.
        """
        last_line = self._follow_output()
        if not self._local_port:
            _report(last_line)
            return
        reported = ""
        while not self._stopped.wait(_RECONNECT_S):
            if last_line != reported:
                reported = last_line
                sys.stderr.write(f"port forwarding stopped with {last_line!r}; reconnecting\n")
            with self._lock:
                if self._stopped.is_set():
                    return
                self._process = self._spawn()
            last_line = self._follow_output()

    def stop(self) -> None:
        """Close the tunnel."""
        with self._lock:
            self._stopped.set()
            self._process.terminate()
            self._process.wait()

    def _spawn(self) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*self._command, f"{self._local_port}:{self._remote_port}"],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
        )

    def _follow_output(self) -> str:
        """Wait until kubectl exits or stalls, and return its last message."""
        line = "kubectl did not respond"
        timer = threading.Timer(self._timeout_s, self._abandon, [self._process])
        if self._local_port:
            timer.start()
        with self._process as process:
            for line in process.stdout or ():
                if match := _LISTENING.match(line):
                    timer.cancel()
                    self._timeout_s = _REOPEN_TIMEOUT_S
                    if not self._local_port:
                        self._local_port = match[1]
                        _report(self._local_port)
                elif match := _STALLED.search(line):
                    process.kill()
                    return match[0]
        timer.cancel()
        return line.strip()

    def _abandon(self, process: subprocess.Popen[str]) -> None:
        # A credential plugin may be waiting for a login, so allow more time for each further
        # attempt.
        self._timeout_s *= 2
        process.kill()


def _report(line: str) -> None:
    sys.stdout.write(f"{line}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    forwarder = Forwarder(sys.argv[1], sys.argv[2:])
    threading.Thread(target=forwarder.run, daemon=True).start()
    sys.stdin.read(1)
    forwarder.stop()
