"""Runs `anvilmq try` in the test's process."""

import io
import sys

from anvilmq_cli import main
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal
from tests.support.manifests import write

PASSWORD = "hunter2-never-shown"


def run_try(directory, manifests, *arguments):
    """Run the command on some manifests, and return its exit code, its stdout and its stderr."""
    if isinstance(manifests, str):
        (directory / "pipeline.yaml").write_text(manifests)
    else:
        write(directory, *manifests)
    out, err = io.StringIO(), io.StringIO()
    environment = Environment(Terminal(io.StringIO(), out, err), None, main.system_clock)
    code = main.run(["try", "pipeline.yaml", *arguments], environment)
    assert PASSWORD not in out.getvalue() + err.getvalue()
    return code, out.getvalue(), err.getvalue()


def write_app(directory, monkeypatch, source):
    """Write a module whose `app` has the handlers in `source`, and return the option that loads
    it.
    """
    monkeypatch.syspath_prepend(directory)
    monkeypatch.setattr("logging.root.handlers", [])
    monkeypatch.setattr("logging.root.level", 30)
    sys.modules.pop("try_app", None)
    (directory / "try_app.py").write_text(
        f"import time\nfrom anvilmq import Anvil\napp = Anvil()\n{source}"
    )
    return "--app=try_app:app"
