"""The guard blocks access to the open database. The tests use subprocesses, because audit hooks are
permanent.
"""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]

PROGRAM: Final = """
import json, os, shutil, sqlite3, sys
from pathlib import Path
from anvilmq_broker.domain.messages.adding import AddJobs, NewJob
from anvilmq_broker.store.db.libsql import guard
from tests.support.store_driver import file_store
from tests.support.rng import SeededRandom

data_dir = Path(sys.argv[1])
store = file_store(data_dir, rng=SeededRandom(), startup_check="always")
guard.install(data_dir)
store.start()
for now in range(3):
    batch = store.begin(now)
    batch.apply([AddJobs([NewJob("mail", "send", b"x" * (2 << 20))])], lambda _: None)
    batch.commit()
    store.maintain(idle=False)
    store.accepts_adds()
database = data_dir / "db" / "anvilmq.db"
outcomes = []
for snippet in sys.argv[2:]:
    try:
        exec(snippet)
    except guard.ForbiddenAccess as error:
        outcomes.append(str(error).rpartition(": ")[2])
    else:
        outcomes.append("done")
assert store.violations() == []
store.stop()
store.start()
assert store.counts() == {("mail", 1): 3}
store.stop()
print(json.dumps(outcomes))
"""

BLOCKED: Final = (
    "open(database)",
    "database.read_bytes()",
    "os.open(database, os.O_RDONLY)",
    "os.open(os.fsencode(database), os.O_RDONLY)",
    "os.chdir(data_dir / 'db'); open('anvilmq.db-wal')",
    "os.symlink(data_dir / 'db', data_dir / 'link'); open(data_dir / 'link' / 'anvilmq.db')",
    "open(data_dir / 'db' / 'new', 'w')",
    "sqlite3.connect(database)",
    "sqlite3.connect(f'file:{database}?mode=ro', uri=True)",
    "shutil.copy(database, data_dir / 'copy')",
    "os.remove(database)",
    "(data_dir / 'db' / 'anvilmq.db-wal').unlink()",
    "os.rename(database, data_dir / 'away')",
    "os.rename(data_dir / 'db', data_dir / 'away')",
    "(data_dir / 'other').touch(); os.rename(data_dir / 'other', database)",
    "os.truncate(database, 0)",
    "os.link(database, data_dir / 'copy')",
)
ALLOWED: Final = (
    "(data_dir / 'check.needed').touch(); (data_dir / 'check.needed').unlink()",
    "open(data_dir / 'broker.lock').close()",
    "database.stat(); list((data_dir / 'db').iterdir())",
    "sqlite3.connect(':memory:').close()",
    "open(os.devnull).close(); os.fdopen(os.open(os.devnull, os.O_RDONLY)).close()",
    "(data_dir / 'dbx').write_text('x')",
)


def play(data_dir: Path, snippets: Sequence[str]) -> dict[str, str]:
    """Run each snippet in a process with a guarded store, and return the outcomes."""
    command = [sys.executable, "-c", PROGRAM, str(data_dir), *snippets]
    # PYTHONSAFEPATH keeps the tests package off the child's import path.
    environ = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=100, env=environ
    )
    assert done.returncode == 0, done.stderr
    return dict(zip(snippets, json.loads(done.stdout), strict=True))


def test_access_to_database_files_is_blocked(tmp_path: Path) -> None:
    outcomes = play(tmp_path / "data", BLOCKED)
    assert [
        snippet
        for snippet in BLOCKED
        if outcomes[snippet] != "only the driver may access the open database"
    ] == []


def test_other_file_access_is_allowed(tmp_path: Path) -> None:
    outcomes = play(tmp_path / "data", ALLOWED)
    assert [snippet for snippet in ALLOWED if outcomes[snippet] != "done"] == []
