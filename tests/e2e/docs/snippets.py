"""Reads the code blocks of a Markdown page and runs its commands.

A block with `title="shop.py"` is a file. In a `console` block, a line that starts with `$ ` is a
command and the lines after it are the expected output, in which `…` matches any text. A `console`
block with a title runs in the background.
"""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from types import TracebackType
from typing import Final, NamedTuple, Self

from tests.support.environment import without_settings

ROOT: Final = Path(__file__).resolve().parents[3]
_FENCE: Final = re.compile(
    r"^```(\w+)(?: title=\"([^\n]*)\")?\n(.*?)^```$", re.MULTILINE | re.DOTALL
)
_TIMEOUT_S: Final = 60


class Snippet(NamedTuple):
    language: str
    title: str
    text: str


class Command(NamedTuple):
    line: str
    output: str


def read(document: str, start: str = "", end: str | None = None) -> list[Snippet]:
    """Return the code blocks of a page, given its path relative to the repository root and
    optionally two headings.
    """
    text = (ROOT / document).read_text(encoding="utf-8")
    text = text[text.index(start) : end and text.index(end)]
    return [Snippet(language, title, body) for language, title, body in _FENCE.findall(text)]


def commands(snippet: Snippet) -> list[Command]:
    parts = re.split(r"^\$ ", snippet.text, flags=re.MULTILINE)[1:]
    split = [part.partition("\n") for part in parts]
    return [Command(line, output.strip()) for line, _, output in split]


def matches(expected: str, output: str) -> bool:
    """Compare output with a page. The widths of columns may differ, because times depend on the
    machine.
    """
    pattern = ".*".join(re.escape(part) for part in expected.split("…"))
    pattern = re.sub(r"(\\ ){2,}", " {2,}", pattern)
    return re.fullmatch(pattern, output, re.DOTALL) is not None


def with_ports(snippet: Snippet, grpc: str, http: str, api: str) -> Snippet:
    """Give `anvilmq dev` the test's ports, because it does not read them from the environment."""
    if not snippet.text.startswith("$ anvilmq dev"):
        return snippet._replace(text=snippet.text.replace("localhost:8780", api))
    flags = f"--port {grpc.rpartition(':')[2]} --http-port {http.rpartition(':')[2]} --dashboard-port {api.rpartition(':')[2]}"
    return snippet._replace(text=f"{snippet.text.strip()} {flags}\n")


class Shell:
    """Runs commands in a directory, and stops the background commands on exit."""

    def __init__(
        self, directory: Path, settings: dict[str, str], timeout_s: float = _TIMEOUT_S
    ) -> None:
        inherited = without_settings()
        inherited.pop("PYTHONSAFEPATH", None)
        path = f"{Path(sys.executable).parent}{os.pathsep}{inherited['PATH']}"
        self._environment = (
            inherited
            | {"PATH": path, "COLUMNS": "200", "no_proxy": "127.0.0.1,localhost"}
            | settings
        )
        self._directory = directory
        self._timeout_s = timeout_s
        self._running: list[subprocess.Popen[bytes]] = []

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for process in reversed(self._running):
            os.killpg(process.pid, signal.SIGTERM)
            assert process.wait(_TIMEOUT_S) == 0, (
                f"{process.args!r} exited with {process.returncode}"
            )

    def follow(self, snippet: Snippet) -> None:
        """Save a file block or run a console block. `sh` blocks are illustrations and are not
        run.
        """
        if snippet.language in {"python", "yaml"} and snippet.title:
            self.write(snippet)
        elif snippet.language == "console":
            for command in commands(snippet):
                self.leave_running(command.line) if snippet.title else self.type(command)

    def write(self, snippet: Snippet) -> None:
        (self._directory / snippet.title).write_text(snippet.text, encoding="utf-8")

    def type(self, command: Command) -> None:
        """Run a command, and assert that it succeeds with the expected output.

        The pages also show the stderr of `anvilmq try`, and a run of it that fails.
        """
        is_try = command.line.startswith("anvilmq try ")
        result = subprocess.run(
            ["bash", "-c", f"{command.line} 2>&1" if is_try else command.line],
            cwd=self._directory,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=self._timeout_s,
            check=False,
        )
        transcript = f"$ {command.line}\n{result.stdout}{result.stderr}"
        assert result.returncode == int(is_try and "  failed" in command.output), transcript
        assert matches(command.output, result.stdout.strip()), (
            f"{transcript}\nexpected: {command.output}"
        )

    def leave_running(self, line: str) -> None:
        with (self._directory / f"running-{len(self._running)}.log").open("wb") as log:
            process = subprocess.Popen(
                ["bash", "-c", f"exec {line}"],
                cwd=self._directory,
                env=self._environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._running.append(process)
