"""The package's exports, import cost and static types."""

import re
import subprocess
import sys
from pathlib import Path
from typing import Final
from unittest import mock

from mypy import api

import anvilmq

ROOT: Final = Path(__file__).parents[3]
TYPED: Final = Path(__file__).parent / "typed"

EXPORTS: Final = """
    Anvil AnvilError AwaitChildren BulkResult BulkStopped Child Fail FlowHandle FlowTargetTerminal FlowTooDeep
    Approval Decision BulkRejected
    FlowTooLarge FlowTree Handle IdempotencyKeyReused Job JobCancelled JobDef JobFailed JobNotFound JobRef Merged Middleware
    Overloaded OwnedByCrd ParameterInvalid PayloadInvalid PayloadTooLarge Pool QueueFull Release Retry ScheduleInvalid
    SchedulePreview Scheduler Spec TemplateNotFound Unavailable WaitTimeout Worker current_job exponential fixed
    Event EventStream debounce keep_last_if_active simple throttle Group GroupInfo Queue QueueInfo RateLimit JobInfo
    Graph chain parallel JobLogHandler CancelRequested StepFailed StepOptions
""".split()


def test_exports_match_the_expected_list() -> None:
    assert sorted(anvilmq.__all__) == sorted(EXPORTS)
    assert set(EXPORTS) <= set(dir(anvilmq))


def test_every_export_can_be_imported() -> None:
    for name in EXPORTS:
        assert getattr(anvilmq, name).__module__.startswith("anvilmq.")


def loaded_after(statement: str) -> set[str]:
    """Run a statement in a new interpreter and return the loaded modules."""
    program = f"{statement}\nimport sys; print(*sys.modules)"
    done = subprocess.run(
        [sys.executable, "-c", program], check=True, capture_output=True, text=True
    )
    return set(done.stdout.split())


def test_importing_the_package_loads_nothing_heavy() -> None:
    loaded = loaded_after("import anvilmq")
    assert {name for name in loaded if name.startswith("anvilmq")} == {
        "anvilmq",
        "anvilmq_common",
        "anvilmq_common.lazy_imports",
    }
    assert not {"asyncio", "google", "grpc", "msgspec", "click"} & loaded


def test_defining_jobs_loads_no_grpc_and_starts_nothing() -> None:
    loaded = loaded_after("""
import threading
from anvilmq import Anvil
app = Anvil()
@app.job(queue="images")
async def resize(job, args): ...
resize.spec(1)
assert threading.active_count() == 1
""")
    assert not {"grpc", "click", "rich", "pydantic", "anvilmq_broker"} & loaded


def mypy_errors(file: Path) -> set[tuple[int, str]]:
    text, stderr, _ = api.run(
        ["--config-file", str(ROOT / "pyproject.toml"), "--no-error-summary", str(file)]
    )
    assert not stderr
    errors = re.findall(rf"^(?:.*/)?{file.name}:(\d+): error: .*\[([a-z-]+)\]$", text, re.MULTILINE)
    assert len(errors) == text.count(": error: "), text
    return {(int(line), code) for line, code in errors}


def test_mypy_infers_the_expected_types() -> None:
    assert mypy_errors(TYPED / "right.py") == set()


def test_mypy_rejects_invalid_usage(tmp_path: Path) -> None:
    # The file has a .txt suffix so that linters ignore its deliberate errors.
    file = tmp_path / "wrong.py"
    file.write_text((TYPED / "wrong.py.txt").read_text(encoding="utf-8"), encoding="utf-8")
    lines = enumerate(file.read_text(encoding="utf-8").splitlines(), start=1)
    expected = {
        (number, match[1])
        for number, line in lines
        if (match := re.search(r"# wrong: ([a-z-]+)$", line))
    }
    assert mypy_errors(file) == expected


def test_mock_of_an_app_keeps_its_blocking_methods_blocking():
    app = mock.Mock(spec=anvilmq.Anvil)
    app.unschedule_sync.return_value = True
    assert app.unschedule_sync("nightly") is True
