"""`@anvilmq/client/bullmq` behaves like BullMQ, and the migration guide lists whatever it lacks."""

import pytest

from tests.e2e.node.peers import Peer
from tests.support.broker_process import BrokerProcess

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


@pytest.fixture(scope="module")
def broker_url(tmp_path_factory):
    """These scenarios create many queues, and a broker keeps metrics only for its first 200."""
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield broker.url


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
