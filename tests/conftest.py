"""Global pytest configuration. A skipped test fails the run."""

import fcntl
import functools
import gc
import os
import signal
import sys
from contextlib import suppress
from importlib import metadata

import hypothesis
import pytest
import structlog
from hypothesis.internal.conjecture import providers

from tests.support import thorough

hypothesis.settings.register_profile("repeatable", derandomize=True, deadline=None)
hypothesis.settings.load_profile("repeatable")
# Hypothesis also draws literals from every imported module of the project, which would make the
# examples of a seeded test depend on the other tests in its process.
providers.is_local_module_file = lambda _path: False
# Rich takes up to half a second to draw each traceback that a test logs.
structlog.get_config()["processors"][-1].exception_formatter = structlog.dev.plain_traceback
# Every broker and operator reads the project's version, which parses its metadata again.
metadata.version = functools.cache(metadata.version)


def pytest_configure() -> None:
    """Restore SIGINT for tests and their subprocesses, because shells ignore it in background
    jobs.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the garbage collector from examining every module and test again and again."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(20_000)
        gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector):
    """Let one process at a time import a test file or a directory's conftest.py.

    The workers of pytest-xdist collect the same files at the same time. In a new checkout, each
    would compile every module instead of loading the bytecode that the first one saved.
    """
    if not isinstance(collector, pytest.Module | pytest.Package):
        return (yield)
    descriptor = os.open(collector.path, os.O_RDONLY)
    try:
        with suppress(OSError):  # NFS locks only files that are open for writing.
            fcntl.flock(descriptor, fcntl.LOCK_EX)
        return (yield)
    finally:
        os.close(descriptor)


def pytest_collection_modifyitems(config, items):
    omitted = {item for item in items if thorough.is_omitted(item)}
    if omitted:
        config.hook.pytest_deselected(items=list(omitted))
        items[:] = [item for item in items if item not in omitted]


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer():
    """Repeat the timeout's signal. An event loop swallows one that interrupts a callback, and the
    test then hangs.
    """
    result = yield
    seconds, _ = signal.getitimer(signal.ITIMER_REAL)
    signal.setitimer(signal.ITIMER_REAL, seconds, seconds)
    return result


@pytest.fixture(scope="session", autouse=True)
def _private_state_directory(tmp_path_factory):
    """Keep local runs from reading or pruning the saved runs of the user who runs the tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(autouse=True)
def _restore_recursion_limit():
    """Starting the operator raises the limit for the whole process, which would affect later
    tests.
    """
    limit = sys.getrecursionlimit()
    yield
    sys.setrecursionlimit(limit)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_logreport(report):
    """Escape lone surrogates in captured logs, because pytest-xdist cannot send them between
    processes.
    """
    report.sections = [
        (name, text.encode(errors="backslashreplace").decode()) for name, text in report.sections
    ]


@pytest.hookimpl(trylast=True)
def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if skipped := terminalreporter.stats.get("skipped"):
        terminalreporter.section("skipped tests fail the run", red=True)
        terminalreporter.line(
            f"{len(skipped)} skipped: a test must fail when a prerequisite is missing"
        )


@pytest.hookimpl(trylast=True)
def pytest_sessionfinish(session: pytest.Session, exitstatus: int) -> None:
    reporter = session.config.pluginmanager.get_plugin("terminalreporter")
    if exitstatus == pytest.ExitCode.OK and reporter is not None and reporter.stats.get("skipped"):
        session.exitstatus = pytest.ExitCode.TESTS_FAILED
