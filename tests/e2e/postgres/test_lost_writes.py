"""The broker reports a database that comes back behind its last batch."""

import re

import pytest

from tests.e2e.cli.commands import Commands
from tests.support import postgres
from tests.support.replicas import replica_set, start_all, wait_for_leader
from tests.support.rules import rule
from tests.support.waiting import until

DISCONNECT = "SELECT pg_terminate_backend((value::json ->> 'backend_pid')::int) FROM meta WHERE key = 'leader'"


@rule("8.6")
@pytest.mark.parametrize("count", [1, 2])
async def test_log_and_doctor_report_lost_batches_but_not_a_lost_connection(url, tmp_path, count):
    def sql(statement):
        postgres.server().run_client("psql", url, "-c", statement).check_returncode()

    with replica_set(tmp_path, url, ["127.0.0.1"] * count) as replicas:
        for lost in (0, 1):
            leader = await (wait_for_leader if lost else start_all)(replicas)
            commands, others = (
                Commands(leader.url, tmp_path),
                [one for one in replicas if one is not leader],
            )
            # Several batches are lost, because the leader can freeze before it has recorded the
            # last one.
            assert [commands.run("add", "demo", "job").code for _ in range(4)] == [0] * 4
            elections = leader.log.read_text().count("leader_elected")
            with leader.frozen():
                # The lock on the row makes the next leader wait for the change.
                sql(f"UPDATE engine SET seq = seq - {4 * lost}; {DISCONNECT}")
                if others:
                    await wait_for_leader(others)
            await until(
                lambda leader=leader, before=elections: (
                    leader.log.read_text().count("leader_elected") > before
                ),
                in_thread=True,
            )
            await wait_for_leader(replicas)
            assert leader.log.read_text().count("writes_lost") == lost
        assert re.search(
            "PostgreSQL lost at least [1-4] acknowledged",
            " ".join(commands.run("doctor").out.split()),
        )
