"""Node.js producers, workers and event listeners keep their guarantees when the broker is killed
under load.
"""

import json
import os
from collections import defaultdict
from subprocess import PIPE, Popen

import pytest

from tests.e2e.node.commands import PROGRAMS, environment
from tests.support.broker_process import BrokerProcess
from tests.support.group_history import GroupHistory, Lease, Limits
from tests.support.history import Add, AddOutcome, Edge, End, Final, Start

KILLS = int(os.environ.get("ANVILMQ_TEST_KILLS", "3"))


def record_history(broker):
    command, env = ["node", PROGRAMS / "history.js"], environment(ANVILMQ_URL=broker.url)
    with Popen(command, stdin=PIPE, stdout=PIPE, env=env, text=True) as clients:
        try:
            for _ in range(KILLS):
                print(file=clients.stdin, flush=True)
                assert clients.stdout.readline() == "progress\n"
                broker.kill_all()
                broker.start()
            output, _ = clients.communicate()
        finally:
            clients.kill()
    assert clients.returncode == 0
    records = defaultdict(list)
    for kind, *fields in json.loads(output):
        records[kind].append(fields)
    return records


@pytest.mark.timeout(300 + 10 * KILLS)
def test_kills_preserve_jobs_flows_events_and_group_order(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        records = record_history(broker)
    history = GroupHistory(
        adds=[Add(name, AddOutcome.ACKNOWLEDGED, job_id) for name, job_id in records["add"]],
        edges=[Edge(*fields) for fields in records["edge"]],
        starts=[Start(*fields) for fields in records["start"]],
        ends=[End(*fields) for fields in records["end"]],
        finals=[Final(*fields) for fields in records["final"]],
        leases=[Lease(*fields) for fields in records["lease"]],
        limits={group: Limits() for group, *_ in records["lease"]},
    )
    print(
        f"{len(history.adds)} jobs and {len(history.leases)} grouped attempts across {KILLS} kills"
    )
    assert history.violations() == []
    assert len(history.limits) == 8
    assert len(records["outage"]) >= 2 * KILLS
    assert sorted(job_id for [job_id] in records["event"]) == sorted(
        add.job_id for add in history.adds
    )
