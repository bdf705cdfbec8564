"""Each test gets its own broker and operator processes."""

import pytest

from tests.e2e.kubernetes.operator_.process import OperatorProcess, create_credentials
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.broker_process import BrokerProcess


@pytest.fixture
def broker(cluster, tmp_path_factory):
    with BrokerProcess(tmp_path_factory.mktemp("broker")) as process:
        yield process


@pytest.fixture
def credentials(kubectl, tmp_path, request):
    """Authorize the operator for the test's namespace, or for all namespaces if the test is
    exclusive.
    """
    if not request.node.get_closest_marker("exclusive"):
        return create_credentials(tmp_path, kubectl.namespace)
    # The operator sends every namespace's definitions to this test's broker, where their names
    # would conflict.
    query = [
        "get",
        "flowtemplates,jobschedulers",
        "--all-namespaces",
        "-o=jsonpath={.items[*].metadata.namespace}",
    ]
    wait_until(
        lambda: "test-" not in kubectl(*query), "the definitions of earlier tests are deleted"
    )
    return create_credentials(tmp_path, None)


@pytest.fixture
def start_operator(credentials, broker):
    """Provide a function that starts an operator with short timers. Keyword arguments override its
    flags.
    """
    operators = []

    def start(**options):
        timers = {"resync_seconds": 2, "poll_seconds": 1, "implicit_broker_seconds": 0.5}
        operator = OperatorProcess(
            credentials, **{"broker_address": broker.url, **timers, **options}
        )
        operators.append(operator)
        operator.start()
        return operator

    yield start
    for operator in operators:
        operator.kill()
        print(operator.log.read_text()[-8000:])


@pytest.fixture
def operator(start_operator):
    """Provide a running operator, and check afterwards that RBAC denied none of its requests."""
    process = start_operator()
    yield process
    assert process.denied_requests() == []
