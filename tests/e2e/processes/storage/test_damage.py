"""A database that was corrupted after a crash stops the broker, and can be salvaged."""

import json
import re
import sqlite3
from contextlib import closing
from pathlib import Path

from tests.e2e.cli.commands import Commands
from tests.e2e.docs import snippets
from tests.support.broker_process import BrokerProcess
from tests.unit.store.damaging import crash, damage


def test_background_check_detects_corruption_and_stops_the_broker(tmp_path: Path) -> None:
    crash(tmp_path / "data")
    damage(tmp_path / "data")
    broker = BrokerProcess(tmp_path)
    broker.start(wait=False)
    assert broker.process.wait(60) == 78
    assert "engine_serving" in broker.tail()
    assert "found damage" in broker.tail()
    assert '"reason": "Database' in broker.tail()


def test_startup_check_always_recomputes_wrong_counters(tmp_path):
    def change_and_read(increase):
        with closing(sqlite3.connect(tmp_path / "data/db/anvilmq.db")) as database, database:
            database.execute("UPDATE groups SET members = members + ?", [increase])
            return database.execute("SELECT members FROM groups").fetchall()

    with BrokerProcess(tmp_path) as broker:
        assert (
            Commands(broker.url, tmp_path).run("add", "mail", "send", "--group-id", "a").code == 0
        )
    assert change_and_read(2) == [(3,)]
    with BrokerProcess(tmp_path, settings={"ANVILMQ_STARTUP_CHECK": "always"}):
        pass
    assert change_and_read(0) == [(1,)]


def test_documented_salvage_saves_the_readable_jobs_and_lists_the_rest(tmp_path: Path) -> None:
    crash(tmp_path / "data")
    damage(tmp_path / "data")
    (block,) = snippets.read("docs/howto/salvage.md", "", "## Salvage on")
    with snippets.Shell(tmp_path, {}) as shell:
        for line in block.text.splitlines():
            shell.type(snippets.Command(f"{line} 2>/dev/null", "…"))
    lost = {job["jobId"] for job in json.loads((tmp_path / "salvage.json").read_text())["lostJobs"]}

    with BrokerProcess(
        tmp_path, settings={"ANVILMQ_DATA_DIR": str(tmp_path / "new-data")}
    ) as broker:
        cli = Commands(broker.url, tmp_path)
        assert cli.run("admin", "resume").code == 0
        saved = set(cli.run("job", "list", "--all", "-o", "name").out.split())
        assert "a broker is using" in cli.run("admin", "salvage", "new-data", "--to", "again").err
    # Each of the 16 damaged pages held two payloads. The last job is only in the write-ahead log.
    assert (len(lost), len(saved), lost & saved) == (32, 169, set())
    table = cli.run("admin", "salvage", "data", "--to", "again").out.splitlines()
    assert {line.split()[0] for line in table[1:-1]} == lost
    assert re.fullmatch(
        r"32 lost, and the rest saved to again/.*-salvaged\.db \(jobs: 169\)", table[-1]
    )
