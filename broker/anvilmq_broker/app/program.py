"""Reads the settings, runs the supervisor, and reports why the broker exited."""

import asyncio
import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Final

import structlog

from anvilmq_broker.app import settings as app_settings
from anvilmq_broker.app.control import EXIT_STARTUP_ERROR, camel_case
from anvilmq_broker.domain.errors import StartupError
from anvilmq_common.settings import SettingsInvalid

TERMINATION_LOG: Final = Path("/dev/termination-log")
"""Kubernetes reads a container's termination message from this file."""


def run() -> int:
    """Run the broker and return its exit code."""
    try:
        settings = app_settings.read()
    except SettingsInvalid as invalid:
        return _fail_startup("settings_invalid", str(invalid))
    os.umask(0o077)
    from anvilmq_broker.app import logs
    from anvilmq_broker.app.addresses import AddressTaken
    from anvilmq_broker.app.supervisor import Supervisor

    logs.configure(settings, "supervisor")
    for text in app_settings.warnings(settings):
        structlog.get_logger("anvilmq.app").warning("settings_warning", text=text)
    runtime_dirs = app_settings.runtime_dirs()
    # On Kubernetes, exit instead of waiting for disk space. The reason then appears in the Broker
    # resource's status, and the kubelet restarts the container.
    is_on_kubernetes = bool(settings.namespace) and TERMINATION_LOG.exists()
    supervisor = Supervisor(settings, runtime_dirs, waits_for_space=not is_on_kubernetes)
    try:
        code = asyncio.run(supervisor.run())
    except AddressTaken as taken:
        return _fail_startup("address_taken", str(taken))
    except StartupError as error:
        return _fail_startup(error.reason, error.message)
    if supervisor.fatal is not None:
        report_exit(supervisor.fatal.reason, supervisor.fatal.message)
    return code


def _fail_startup(reason: str, message: str) -> int:
    report_exit(reason, message)
    return EXIT_STARTUP_ERROR


def report_exit(reason: str, message: str) -> None:
    """Write the outcome as JSON to stderr and the termination log. The reason is CamelCase, as in
    Kubernetes.
    """
    line = json.dumps({"reason": camel_case(reason), "message": message})
    sys.stderr.write(line + "\n")
    with contextlib.suppress(OSError):
        if TERMINATION_LOG.exists():
            TERMINATION_LOG.write_text(line)
