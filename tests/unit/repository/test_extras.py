"""Commands whose extra was not installed."""

import subprocess
import sys
from pathlib import Path

import pytest

from anvilmq_common.install import install_command


@pytest.mark.parametrize(
    ("module", "args", "missing", "extra"),
    [
        ("anvilmq_broker.app.main", [], "structlog", "broker"),
        ("anvilmq_broker.app.main", ["migrate"], "structlog", "postgres"),
        ("anvilmq_operator.main", [], "aiohttp", "operator"),
    ],
)
def test_a_command_without_its_extra_names_it(
    module: str,
    args: list[str],
    missing: str,
    extra: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("ANVILMQ_AUTH", "none")
    monkeypatch.setenv("ANVILMQ_DATA_DIR", str(tmp_path))
    code = f"import sys; sys.modules[{missing!r}] = None; from {module} import main; main()"
    done = subprocess.run(
        [sys.executable, "-c", code, *args], capture_output=True, text=True, check=False
    )
    remedy = f"install it with: {install_command(extra)}"
    assert (done.returncode, done.stderr) == (1, f"error: {missing} is not installed; {remedy}\n")
