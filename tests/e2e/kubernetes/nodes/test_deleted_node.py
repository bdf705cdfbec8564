"""A broker on a volume recovers by itself once its lost node is deleted, as a cloud's node repair
does.
"""

import pytest

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.backups import job_ids
from tests.e2e.kubernetes.nodes import machines
from tests.e2e.kubernetes.nodes.machines import FIRST as VICTIM
from tests.e2e.kubernetes.nodes.machines import REPLICAS, nodes_of
from tests.e2e.kubernetes.nodes.machines import SECOND as SURVIVOR
from tests.e2e.kubernetes.resources import BROKER
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]


@pytest.mark.timeout(1200)
def test_broker_moves_with_its_jobs_when_its_lost_node_is_deleted(new_namespace):
    kubectl, cluster = new_namespace(), Kubectl()
    machines.schedule_on(VICTIM)
    kubectl.apply(resources.broker())
    with pools.connected(kubectl) as app:
        job_id = app.ref("reports", "announce").add_sync(None).id
    assert nodes_of(kubectl, REPLICAS) == [VICTIM]
    machines.schedule_on(SURVIVOR)

    with machines.killed(VICTIM):
        kubectl.wait("--for=jsonpath={.status.reason}=NodeNotReady", BROKER, timeout=300)
        cluster("delete", f"node/{VICTIM}")
        wait_until(lambda: nodes_of(kubectl, REPLICAS) == [SURVIVOR], "the broker has moved", 300)
        kubectl.wait("--for=jsonpath={.status.reason}=Available", BROKER)
        assert job_ids(kubectl) == {job_id}
        assert kubectl.condition(BROKER, "DataIntact")["reason"] == "Unchanged"

    # The kubelet registers its node again when it starts.
    cluster.wait("--for=create", f"node/{VICTIM}")
    cluster.wait("--for=condition=Ready", f"node/{VICTIM}")
