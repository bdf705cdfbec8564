"""`@anvilmq/client/bullmq` behaves like BullMQ, and the migration guide lists whatever it lacks."""

import pytest

from tests.e2e.node.peers import Peer

BULLMQ = Peer(
    "bullmq",
    (
        *("Queue", "QueueOptions", "QueueListener", "RepeatOptions"),
        *("Worker", "WorkerOptions", "WorkerListener"),
        *("Job", "JobsOptions", "BackoffOptions", "DeduplicationOptions", "RetryOptions"),
        *("FlowProducer", "FlowProducerOptions", "FlowProducerListener", "FlowJob", "NodeOpts"),
        *("QueueEvents", "QueueEventsOptions", "QueueEventsListener"),
    ),
)


@pytest.mark.parametrize("suite", BULLMQ.suites)
def test_scenarios_pass_on_bullmq(redis_port, suite):
    BULLMQ.run_suite(suite, REDIS_PORT=str(redis_port))


@pytest.mark.parametrize("suite", BULLMQ.suites)
def test_scenarios_pass_on_anvilmq(broker_url, suite):
    BULLMQ.run_suite(suite, ANVILMQ_URL=broker_url)


def test_guide_lists_every_unsupported_member():
    assert BULLMQ.undocumented() == []


def test_scenarios_use_every_supported_member():
    assert BULLMQ.untested() == []
