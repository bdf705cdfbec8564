"""Provides --workspace, --export and --shell, which `anvilmq try` needs a container engine for."""

from __future__ import annotations

import contextlib
import hashlib
import os
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from anvilmq.local import exporting, fixtures
from anvilmq.tooling import retry_plans
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import wrapping
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.saved_runs import Record
from anvilmq_cli.local.starting import Request

if TYPE_CHECKING:
    from anvilmq.local.engine.pods import Node


class Debugger:
    """The checked options. Creating it raises UsageError."""

    def __init__(self, cli: Cli, plan: Plan, request: Request) -> None:
        self._terminal = cli.terminal
        self._request = request
        self._fixtures: list[fixtures.Fixture] = []
        if request.workspace is not None:
            _require_workspace("--workspace", plan)
            try:
                self._fixtures = fixtures.scan(_directory("--workspace", request.workspace))
            except ValueError as error:
                raise exits.UsageError("--workspace", str(error)) from None
        self._export_directory = None
        if request.export is not None:
            _require_workspace("--export", plan)
            self._export_directory = _writable_directory(request.export)
        if request.shell and not plan.needs_engine:
            raise exits.UsageError("--shell", "no step runs a container; remove the option")

    def attach(self, node: Node, record: Record) -> None:
        """Prepare the node, before any step starts."""
        from anvilmq.local.engine.images import Image

        node.keeps_failed_pods = self._request.shell
        files = node.workspace_files
        # A resumed run gets only the changed files, so that it keeps what its steps have written.
        files.pending = [
            fixture
            for fixture in self._fixtures
            if record.fixtures.get(_name_hash(fixture)) != fixture.digest
        ]
        files.volume = record.root_volume
        if record.image is not None:
            name, platform = record.image
            files.image = Image(name, user="", platform=platform)

    def detach(self, node: Node, record: Record) -> None:
        """Record what the workspace has received, after the last step."""
        files = node.workspace_files
        record.root_volume = files.volume
        if files.image is not None:
            record.image = (files.image.name, files.image.platform)
        if files.pending:
            wrapping.warn(self._terminal, "--workspace: no step has mounted the run's workspace")
        elif self._fixtures:
            record.fixtures = {_name_hash(fixture): fixture.digest for fixture in self._fixtures}

    async def export(self, node: Node) -> bool:
        """Copy the workspace out if --export is set. Return false after printing an error."""
        directory = self._export_directory
        if directory is None:
            return True
        if node.workspace_files.volume is None:
            wrapping.warn(self._terminal, "--export: no step has mounted the run's workspace")
            return True
        wrapping.note(self._terminal, f"exporting the workspace to {directory}")
        try:
            export = await node.workspace_files.export(directory)
        except exporting.ExportError as error:
            self._print_error(f"--export: {error}; the export is incomplete")
            return False
        wrapping.note(self._terminal, f"exported {export.files:,} file{'s' * (export.files != 1)}")
        if export.skipped:
            wrapping.warn(
                self._terminal,
                "--export left out special files, and links with an absolute path or '..': "
                + retry_plans.list_names(export.skipped),
            )
        return True

    async def open_shell(self, node: Node, failed: dict[str, str]) -> None:
        """If --shell is set, open one for the first of the `failed` paths, which are by job ID."""
        from anvilmq.local.engine import shell

        if not self._request.shell:
            return
        job_id = next((key for key in failed if node.failed_container(key)), None)
        setup = None if job_id is None else node.failed_container(job_id)
        if job_id is None or setup is None:
            wrapping.warn(self._terminal, "--shell: no step has failed in a container")
            return
        wrapping.note(
            self._terminal,
            f"opening a shell for {failed[job_id]} in {setup.image.name}; type exit to leave",
        )
        with contextlib.ExitStack() as stack:
            stdin = self._terminal.stdin
            try:
                if "-" in self._request.paths:  # The manifests have used up the standard input.
                    stdin = stack.enter_context(Path("/dev/tty").open())  # noqa: ASYNC230
                await shell.run(node, setup, stdin.fileno(), self._write)
            except shell.ShellError as error:
                self._print_error(f"--shell: {error}")
            except OSError:
                self._print_error("--shell: there is no terminal; pass the manifests as files")

    def _write(self, data: bytes) -> None:
        """Show the shell's output unchanged. Only the run's result goes to stdout."""
        self._terminal.stderr.buffer.write(data)
        self._terminal.stderr.buffer.flush()

    def _print_error(self, text: str) -> None:
        self._terminal.error(wrapping.fit(self._terminal, f"error: {text}"))


def _require_workspace(flag: str, plan: Plan) -> None:
    """Raise UsageError unless a real pod can mount the workspace of the whole run."""
    outermost = {step.names.template for step in plan.steps}
    for defined in plan.real:
        workspace = defined.handler.workspace
        if workspace is not None and (defined.resource.name in outermost or not workspace.private):
            return
    problem = "no step that runs a container mounts the run's workspace"
    raise exits.UsageError(flag, f"{problem}; set spec.workspace, or remove a stub")


def _directory(flag: str, text: str) -> Path:
    if not text:
        raise exits.UsageError(flag, "must not be empty; name a directory")
    return Path(text).expanduser()


def _writable_directory(text: str) -> Path:
    """Create the directory of --export, so that a mistake shows before the run."""
    directory = _directory("--export", text)
    try:
        directory.mkdir(parents=True, exist_ok=True)
        tempfile.TemporaryFile(dir=directory).close()
    except OSError as error:
        problem = f"{text} cannot be used as a directory ({error.strerror})"
        raise exits.UsageError("--export", f"{problem}; name another") from None
    return directory


def _name_hash(fixture: fixtures.Fixture) -> str:
    """Return a key for a file's name, which need not be valid UTF-8."""
    return hashlib.sha256(os.fsencode(fixture.name)).hexdigest()[:32]
