"""`@anvilmq/client/bullmq` behaves like BullMQ, and the manual lists whatever it lacks."""

import os

import pytest

from tests.e2e.node.commands import run
from tests.e2e.node.peers import Peer
from tests.support.broker_process import BrokerProcess

PACKAGES = ("bullmq", "bullmq5")
LONG_TIMEOUT = 3600 if "DIFFERENTIAL_PROGRAMS" in os.environ else 900
"""Leaves time for the larger runs that variables such as DIFFERENTIAL_SCALE select."""
BULLMQ = Peer(
    "bullmq",
    (
        *("Queue", "QueueOptions", "QueueListener", "RepeatOptions"),
        *("Worker", "WorkerOptions", "WorkerListener"),
        *("Job", "JobsOptions", "BackoffOptions", "DeduplicationOptions", "RetryOptions"),
        *("FlowProducer", "FlowProducerOptions", "FlowProducerListener", "FlowJob", "NodeOpts"),
        *("QueueEvents", "QueueEventsOptions", "QueueEventsListener"),
    ),
    page="docs/reference/bullmq.md",
)


@pytest.fixture(scope="module")
def broker_url(tmp_path_factory):
    """These scenarios create many queues, and a broker keeps metrics only for its first 200."""
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield broker.url


@pytest.fixture(scope="module")
def comparison_broker_url(tmp_path_factory):
    """The comparisons need no metrics, and would use up the queues that have them."""
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as broker:
        yield broker.url


def scenarios_on_peers():
    for suite in BULLMQ.suites:
        if suite == "repeat.test":
            yield "bullmq5", suite  # BullMQ 6 has no repeat option.
        else:
            yield "bullmq", suite
            yield pytest.param("bullmq5", suite, marks=pytest.mark.thorough)


@pytest.mark.parametrize(("package", "suite"), list(scenarios_on_peers()))
def test_scenarios_pass_on_bullmq(redis_port, package, suite):
    BULLMQ.run_suite(suite, REDIS_PORT=str(redis_port), PEER_PACKAGE=package)


@pytest.mark.parametrize("suite", BULLMQ.suites)
def test_scenarios_pass_on_anvilmq(broker_url, tmp_path, suite):
    if suite == "bad-day.test":
        with BrokerProcess(tmp_path, settings={"ANVILMQ_KEEPALIVE": "1s"}) as broker:
            BULLMQ.run_suite(suite, ANVILMQ_URL=broker.url)
    else:
        BULLMQ.run_suite(suite, ANVILMQ_URL=broker_url)


@pytest.mark.timeout(LONG_TIMEOUT + 20)
@pytest.mark.parametrize("suite", ["fields", "options", "programs", "sequences"])
@pytest.mark.parametrize("package", PACKAGES)
def test_both_sides_give_the_same_outcome(comparison_broker_url, redis_port, package, suite):
    command = ("node", "--test-reporter=spec", f"build/differential/{suite}.test.js")
    settings = {
        "ANVILMQ_URL": comparison_broker_url,
        "REDIS_PORT": str(redis_port),
        "PEER_PACKAGE": package,
    }
    output = run(*command, timeout=LONG_TIMEOUT, **settings)
    print(output)
    assert " fail 0" in output


def test_thrown_values_have_the_same_outcome_as_in_bullmq_6(comparison_broker_url, redis_port):
    command = ("node", "--test-reporter=spec", "build/differential/failures.test.js")
    output = run(*command, ANVILMQ_URL=comparison_broker_url, REDIS_PORT=str(redis_port))
    assert " fail 0" in output


@pytest.mark.thorough
@pytest.mark.timeout(LONG_TIMEOUT + 20)
def test_getters_transfer_data_in_proportion_to_their_results(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        command = ("node", "--test-reporter=spec", "build/programs/getters.js")
        assert " fail 0" in run(*command, timeout=LONG_TIMEOUT, ANVILMQ_URL=broker.url)


def test_guide_lists_every_unsupported_member():
    assert BULLMQ.undocumented() == []


def test_guide_lists_every_unsupported_member_of_bullmq_5():
    types = tuple(name for name in BULLMQ.types if name != "FlowProducerOptions")
    assert Peer("bullmq", types, installed_as="bullmq5", page=BULLMQ.page).undocumented() == []


def test_scenarios_use_every_supported_member():
    assert BULLMQ.untested() == []
