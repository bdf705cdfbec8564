"""Install the previous release. Its images and the current ones are on the node under the chart's
default names.
"""

import json

import pytest

from tests.e2e.kubernetes import release
from tests.e2e.kubernetes.upgrades.procedure import HELM_FLAGS
from tools.cluster import chart, images, lifecycle, settings
from tools.cluster.commands import run

NOTICE_INTERVAL_S = 5
"""This is short because the operator backs off to five times this interval while a receiver returns
errors.
"""


@pytest.fixture
def released_chart(cluster, checkout):
    """Replace the chart and its CRDs with the release's for one test."""
    engine = lifecycle.select_engine()
    engine.load_into_node(release.IMAGE, release.CELERY_IMAGE)
    # Naming an image on the node is much faster than loading it again.
    tag = (
        "exec",
        f"{settings.CLUSTER_NAME}-control-plane",
        "ctr",
        "--namespace=k8s.io",
        "images",
        "tag",
        "--force",
    )
    for name in release.NAMES:
        engine(*tag, release.IMAGE, release.default_name(name))
        engine(*tag, images.IMAGE, release.default_name(name, release.NEW_TAG))
    try:
        # The operator must still be running to remove finalizers.
        cluster("delete", "flowruns", "--all", "--all-namespaces")
        run("helm", "uninstall", chart.RELEASE, *HELM_FLAGS)
        cluster("delete", "--filename=crds")
        values = {
            "brokerDefaults.resources": settings.POD_REQUESTS,
            # Only a namespace that has its own Secret sends notices.
            "notices.allowedHosts": [engine.host_address()],
            "timers.noticeIntervalSeconds": NOTICE_INTERVAL_S,
        }
        flags = [f"--set-json={name}={json.dumps(value)}" for name, value in values.items()]
        run("helm", "install", chart.RELEASE, checkout / "charts" / "anvilmq", *flags, *HELM_FLAGS)
        yield
    finally:
        chart.install()
