"""Three replicas keep every guarantee while their leader fails. ANVILMQ_TEST_FAILOVERS sets the
number of faults.
"""

import asyncio
import os

import pytest

from tests.e2e.failover.network import BRIDGE_HOST, network
from tests.e2e.failover.workload import checked_workload
from tests.e2e.processes.load import TIMEOUT_S
from tests.support import postgres
from tests.support.replicas import replica_set, start_all, wait_for_leader

FAILOVERS = int(os.environ.get("ANVILMQ_TEST_FAILOVERS", "3"))


@pytest.fixture
def nodes(tmp_path):
    """Three replicas, each mapped to the network namespace in which it runs."""
    with (
        network(3) as nodes,
        postgres.Server(host=BRIDGE_HOST).schema() as url,
        replica_set(
            tmp_path, url, [node.host for node in nodes], ANVILMQ_FAILOVER_TIMEOUT="1s"
        ) as replicas,
    ):
        placement = dict(zip(replicas, nodes, strict=True))
        for replica, node in placement.items():
            replica.command_prefix = ["ip", "netns", "exec", node.namespace]
        yield placement


@pytest.mark.timeout(240 + 30 * FAILOVERS)
async def test_killing_freezing_or_isolating_the_leader_breaks_no_guarantee(nodes):
    replicas = list(nodes)
    leader = await start_all(replicas)
    async with checked_workload(replicas) as workload:
        for number in range(FAILOVERS):
            fault = (leader.killed, leader.frozen, nodes[leader].isolated)[number % 3]
            survivors = [replica for replica in replicas if replica is not leader]
            # The handler returns during the fault, and its timeout passes before a frozen leader is
            # replaced.
            await workload.clients[survivors[0]].start_timed_job()
            await asyncio.sleep(TIMEOUT_S - 1.2)
            await workload.burst()
            with fault():
                await workload.clients[survivors[0]].finish_timed_job()
                successor = await wait_for_leader(survivors)
                await workload.progress(survivors)
            print(
                f"{number + 1}/{FAILOVERS}: {leader.name} was {fault.__name__}, and {successor.name} took over"
            )
            leader = await wait_for_leader(replicas)
