"""Reads input files, enforcing a size limit."""

from pathlib import Path

from anvilmq_cli.exits import UsageError
from anvilmq_cli.output.terminal import Terminal


def read(flag: str, path: str, terminal: Terminal) -> bytes:
    """Read a whole file, or stdin if the path is "-". Errors are reported against `flag`."""
    from anvilmq_manifests import parsing
    from anvilmq_manifests.specs import ManifestError

    try:
        if path != "-":
            return parsing.read_file(Path(path))
        return parsing.check_size(terminal.stdin.buffer.read(parsing.MAX_BYTES + 1), "stdin")
    except OSError as error:
        # Only stdin can raise this, because `read_file` converts its own errors to ManifestError.
        raise UsageError(flag, f"stdin cannot be read: {error.strerror}") from error
    except ManifestError as error:
        raise UsageError(flag, str(error)) from error


def display_name(path: str) -> str:
    """Return the name to use for a path in messages."""
    return "stdin" if path == "-" else path
