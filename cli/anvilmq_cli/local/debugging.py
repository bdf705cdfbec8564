"""Provides --workspace, --export and --shell, which `anvilmq try` needs a container engine for."""

from __future__ import annotations

import contextlib
import stat
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

from anvilmq.management import retry_plans
from anvilmq_cli import exits
from anvilmq_cli.context import Cli
from anvilmq_cli.local import wrapping
from anvilmq_cli.local.plan import Plan
from anvilmq_cli.local.saved_runs import Record
from anvilmq_cli.local.starting import Request
from anvilmq_local import exporting, fixtures

if TYPE_CHECKING:
    from anvilmq_local.engine.pods import Node


class Debugger:
    """The checked options. Creating it raises UsageError."""

    def __init__(self, cli: Cli, plan: Plan, request: Request) -> None:
        self._terminal = cli.terminal
        self._request = request
        self._fixtures: list[fixtures.Fixture] = []
        self._fixture_directory = None
        if request.workspace is not None:
            _require_workspace("--workspace", plan)
            directory = _directory("--workspace", request.workspace)
            try:
                self._fixtures = fixtures.scan(directory)
                self._fixture_directory = directory.resolve()
            except ValueError as error:
                raise exits.UsageError("--workspace", str(error)) from None
        self._export_directory = None
        if request.export is not None:
            _require_workspace("--export", plan)
            self._export_directory = _writable_directory(request.export)
        if request.shell and not plan.needs_engine:
            raise exits.UsageError("--shell", "no step runs a container; remove the option")

    async def attach(self, node: Node, record: Record, *, keeps_steps: bool) -> None:
        """Prepare the node, before any step starts. `keeps_steps` means that some are done."""
        from anvilmq_local.engine.images import Image

        node.keeps_failed_pods = self._request.shell
        files = node.workspace_files
        # A resumed run gets only the changed files, so that it keeps what its steps have written.
        files.pending = record.changed(self._fixtures)
        files.volume = record.root_volume
        if record.image is not None:
            name, platform = record.image
            files.image = Image(name, user="", platform=platform)
        if self._fixture_directory is None or files.image is None:
            return
        deleted = record.deleted(self._fixture_directory, self._fixtures)
        deleted_files = [name for name, is_directory in deleted.items() if not is_directory]
        deleted_directories = [name for name, is_directory in deleted.items() if is_directory]
        if not await files.remove(deleted_files, deleted_directories):
            wrapping.warn(
                self._terminal,
                f"--workspace: the workspace still has {retry_plans.list_names(deleted_files)}, "
                f"because rm failed in {files.image.name}; remove --resume to start without them",
            )
        changed_files = [one.name for one in files.pending if not stat.S_ISDIR(one.mode)]
        names = sorted([*changed_files, *deleted_files])
        if names and keeps_steps:
            wrapping.warn(
                self._terminal,
                f"--workspace: {retry_plans.list_names(names)} changed, but the completed steps "
                "keep their results; to run one again, add --from STEP",
            )

    def detach(self, node: Node, record: Record) -> None:
        """Record what the workspace has received, after the last step."""
        files = node.workspace_files
        record.root_volume = files.volume
        if files.image is not None:
            record.image = (files.image.name, files.image.platform)
        if files.pending:
            wrapping.warn(self._terminal, "--workspace: no step has mounted the run's workspace")
        elif self._fixture_directory is not None:
            record.record_copy(self._fixture_directory, self._fixtures)

    async def export(self, node: Node, record: Record) -> bool:
        """Copy the workspace out if --export is set. Return false after printing an error."""
        directory = self._export_directory
        if directory is None:
            return True
        if node.workspace_files.volume is None:
            wrapping.warn(self._terminal, "--export: no step has mounted the run's workspace")
            return True
        wrapping.note(self._terminal, f"exporting the workspace to {directory}")
        conflicts: dict[str, str] = {}
        try:
            export = await node.workspace_files.export(directory, record, conflicts.__setitem__)
        except exporting.ExportError as error:
            self._print_error(f"--export: {error}; the export is incomplete")
            return False
        finally:
            for name, other_name in list(conflicts.items()):
                wrapping.warn(
                    self._terminal,
                    f"--export: both you and a step changed {name}; "
                    f"yours is kept, and the step's is in {other_name}",
                )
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
        from anvilmq_local.engine import shell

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
