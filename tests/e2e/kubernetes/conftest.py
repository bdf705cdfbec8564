"""Connect to the running cluster and give each test a namespace."""

import secrets
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.e2e.kubernetes import release
from tools.cluster import chart, lifecycle
from tools.cluster.kubectl import Kubectl

ACTIVE_NAMESPACES = pytest.StashKey[list[Kubectl]]()


def pytest_configure(config):
    config.addinivalue_line(
        "markers", "deployed: the module runs with the chart's operator, which is otherwise stopped"
    )
    config.addinivalue_line(
        "markers", "exclusive: the test affects the whole cluster and must run alone"
    )
    config.addinivalue_line(
        "markers", "argocd: the test shares one instance of Argo CD with the others"
    )


def pytest_collection_modifyitems(items):
    # These tests take minutes even on an idle machine, so the others should run while they wait.
    items.sort(key=lambda item: item.path.name not in ("test_twins.py", "test_tutorial.py"))
    for item in items:
        # A marker on the test would override a longer timeout on its module.
        if item.path.is_relative_to(Path(__file__).parent) and not item.get_closest_marker(
            "timeout"
        ):
            item.add_marker(pytest.mark.timeout(900))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Add the contents of the test's namespaces to a failure report."""
    report = yield
    if report.failed:
        for kubectl in item.config.stash.get(ACTIVE_NAMESPACES, []):
            report.sections.append((f"namespace {kubectl.namespace}", kubectl.diagnostics()))
        if item.get_closest_marker("deployed"):
            log = Kubectl(chart.NAMESPACE).run("logs", chart.OPERATOR, "--tail=100")
            report.sections.append(("operator log", log.stdout))
    return report


@pytest.fixture(scope="package")
def cluster():
    with lifecycle.connected():
        yield Kubectl()


@pytest.fixture(scope="module", autouse=True)
def _scale_operator(cluster, request):
    if request.node.get_closest_marker("deployed"):
        chart.start_operator()
    else:
        chart.stop_operator()


@pytest.fixture
def kubectl(cluster, pytestconfig):
    """Provide a new namespace for one test."""
    with temporary_namespace(pytestconfig) as namespace:
        yield namespace


@pytest.fixture(scope="module")
def shared(cluster, pytestconfig):
    """Provide a namespace that the tests in a module share."""
    with temporary_namespace(pytestconfig) as namespace:
        yield namespace


@contextmanager
def temporary_namespace(config):
    kubectl = chart.create_namespace(f"test-{secrets.token_hex(4)}")
    active = config.stash.setdefault(ACTIVE_NAMESPACES, [])
    active.append(kubectl)
    try:
        yield kubectl
    finally:
        active.remove(kubectl)
        kubectl("delete", "namespace", kubectl.namespace, "--wait=false", "--ignore-not-found")


@pytest.fixture(scope="session")
def checkout(tmp_path_factory):
    """Extract the release, and build its images in case the tests are run without
    `make e2e-cluster`.

    If no other module runs first, a session fixture is set up before pytest enters the cluster's
    network.
    """
    directory = tmp_path_factory.mktemp("release")
    release.extract(directory)
    release.build_images(lifecycle.select_engine())
    return directory
