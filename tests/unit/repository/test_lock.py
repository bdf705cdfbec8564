"""Rules for the versions in requirements.lock, which the image and CI install."""

import re

from anvilmq._transport.direct import TESTED_VERSIONS
from tests.unit.repository import tree


def test_locked_grpcio_keeps_the_fast_path_for_adds() -> None:
    lock = (tree.ROOT / "requirements.lock").read_text(encoding="utf-8")
    ((major, minor),) = re.findall(r"^grpcio==(\d+)\.(\d+)", lock, re.MULTILINE)
    first, last = TESTED_VERSIONS
    assert first <= (int(major), int(minor)) <= last, (
        f"grpcio {major}.{minor} turns off the fast path for adds. Remedy: add it to TESTED_VERSIONS "
        "in sdk/anvilmq/_transport/direct.py, and keep that change only if "
        "`.venv/bin/pytest tests/e2e/processes/test_direct_adds.py` passes."
    )
