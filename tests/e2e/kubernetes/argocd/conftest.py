"""Connect Argo CD to the running cluster, and remove it afterwards."""

from pathlib import Path

import pytest

from tests.e2e.kubernetes.argocd import servers
from tests.e2e.kubernetes.argocd.sites import Site
from tests.e2e.kubernetes.conftest import ACTIVE_NAMESPACES, temporary_namespace
from tests.e2e.kubernetes.upgrades.conftest import released_chart  # noqa: F401 - a fixture
from tests.support.broker_process import free_ports

LOG_DIRECTORY = pytest.StashKey[Path]()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item):
    """Add the Applications and the end of each server's log to a failure report."""
    report = yield
    if report.failed and LOG_DIRECTORY in item.config.stash:
        for kubectl in item.config.stash.get(ACTIVE_NAMESPACES, []):
            applications = kubectl.run("get", "applications.argoproj.io", "-o", "yaml").stdout
            report.sections.append((f"Applications in {kubectl.namespace}", applications))
        for log in item.config.stash[LOG_DIRECTORY].glob("*.log"):
            report.sections.append((str(log), log.read_text()[-5000:]))
    return report


@pytest.fixture(scope="package")
def api_port(request):
    """Provide the port of Argo CD's API server, which is started only if a selected test runs
    actions.
    """
    return (
        free_ports(1)[0]
        if any("act" in item.fixturenames for item in request.session.items)
        else None
    )


@pytest.fixture(scope="package")
def argocd(cluster, api_port, pytestconfig, tmp_path_factory):
    """Run Argo CD and provide the namespace that holds its Applications."""
    assert servers.PREFIX.exists(), "Argo CD is not installed; run `make thorough PART=argocd`"
    directory = pytestconfig.stash[LOG_DIRECTORY] = tmp_path_factory.mktemp("argocd")
    crds = [f"--filename={Path(__file__).with_name('crds.yaml')}"]
    with temporary_namespace(pytestconfig) as kubectl:
        try:
            kubectl("apply", "--server-side", *crds)
            kubectl.wait("--for=condition=Established", *crds)
            servers.configure(kubectl)
            with servers.running(directory, kubectl.namespace, api_port=api_port):
                yield kubectl
        finally:
            # The controller has stopped, so a remaining finalizer would block the deletion of the
            # CRD.
            for application in kubectl.run(
                "get", "applications.argoproj.io", "-o", "name"
            ).stdout.split():
                kubectl.patch(application, {"metadata": {"finalizers": None}})
            kubectl("delete", "--ignore-not-found", *crds)


@pytest.fixture(scope="module")
def kubectl(argocd, pytestconfig):
    """Provide the destination namespace for a module's Application."""
    with temporary_namespace(pytestconfig) as namespace:
        yield namespace


@pytest.fixture
def site(argocd, pytestconfig, tmp_path):
    with temporary_namespace(pytestconfig) as kubectl:
        site = Site(argocd, kubectl, tmp_path)
        yield site
        site.app.delete()
