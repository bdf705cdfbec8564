"""Crashes and damages a database."""

import os
import subprocess
import sys
from pathlib import Path

from anvilmq_broker.store.db.libsql import volume

CRASH = """
import os, sys
from pathlib import Path
from tests.support.store_driver import file_store
from tests.support.bundles import new_job
from tests.support.clock import FakeClock
from tests.support.rng import SeededRandom
from tests.support.store_driver import StoreDriver
driver = StoreDriver(lambda **_: file_store(Path(sys.argv[1]), rng=SeededRandom()), FakeClock())
driver.add(*(new_job(data=b"x" * 2_000) for _ in range(200)))
driver.store.maintain(idle=False)
driver.store.database.connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
# This write restarts the WAL, so the earlier pages are now read from the database file.
driver.add(new_job())
os._exit(9)
"""


def crash(data_dir: Path) -> None:
    """Leave a data directory as a killed broker would, with its WAL file still present."""
    # PYTHONSAFEPATH keeps the tests package off the child's import path.
    environ = os.environ | {"PYTHONPATH": str(Path(__file__).resolve().parents[3])}
    ended = subprocess.run(
        [sys.executable, "-c", CRASH, str(data_dir)], env=environ, timeout=60, check=False
    )
    assert ended.returncode == 9
    assert volume.was_left_open(data_dir)


def damage(data_dir: Path) -> None:
    """Overwrite payload pages, which startup does not read."""
    file = data_dir / volume.DATABASE
    data = file.read_bytes()
    pages = [
        start for start in range(0, len(data), 4096) if b"x" * 2_000 in data[start : start + 4096]
    ]
    with file.open("r+b") as damaged:
        for start in pages[len(pages) // 2 :][:16]:
            damaged.seek(start)
            damaged.write(os.urandom(4096))
