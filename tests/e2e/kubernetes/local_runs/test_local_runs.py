"""A sample of pods gives the same results with `anvilmq dev` as in the cluster.
`make thorough PART=local-oracle` compares more.
"""

import pytest

from tests.e2e.kubernetes.local_runs import local_oracle

pytestmark = pytest.mark.deployed


def test_generated_pods_match_the_cluster(kubectl, tmp_path):
    local_oracle.provide_images()
    manifests = local_oracle.generated(range(6))
    with (
        local_oracle.in_cluster(kubectl, manifests) as cluster,
        local_oracle.on_laptop(tmp_path / "a", manifests) as local,
    ):
        runs = [(app, local_oracle.start(app, "generated")) for app in (cluster, local)]
        expected, actual = (local_oracle.outcomes(*run) for run in runs)
    assert len(expected) == 7
    assert actual == expected
