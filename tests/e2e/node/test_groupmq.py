"""`@anvilmq/client/groupmq` passes the same scenarios as GroupMQ, and its guide lists every member
that it lacks.
"""

import pytest

from tests.e2e.node.peers import Peer

GROUPMQ = Peer(
    "groupmq",
    (
        "Queue",
        "Worker",
        "Job",
        "ReservedJob",
        "QueueOptions",
        "WorkerOptions",
        "AddOptions",
        "WorkerEvents",
    ),
    {
        "WorkerOptions": "$.WorkerOptions<any>",
        "AddOptions": "$.AddOptions<any>",
        # GroupMQ's index signature would hide the names of the events.
        "WorkerEvents": "{ [Name in keyof $.WorkerEvents as string extends Name ? never : Name]: 0 }",
    },
    page="docs/reference/groupmq.md",
)


@pytest.mark.parametrize("suite", GROUPMQ.suites)
def test_scenarios_pass_on_groupmq(suite, redis_port):
    GROUPMQ.run_suite(suite, REDIS_PORT=str(redis_port))


@pytest.mark.parametrize("suite", GROUPMQ.suites)
def test_scenarios_pass_on_the_layer(suite, broker_url):
    GROUPMQ.run_suite(suite, ANVILMQ_URL=broker_url)


def test_guide_lists_every_missing_member():
    assert GROUPMQ.undocumented() == []


def test_scenarios_use_every_supported_member():
    assert GROUPMQ.untested() == []
