"""The pods of a loop can use every node if their workspace is ReadWriteMany."""

import pytest

from tests.e2e.kubernetes import file_pipeline, pools, resources
from tests.e2e.kubernetes.nodes.machines import WORKERS

pytestmark = [pytest.mark.deployed, pytest.mark.exclusive, pytest.mark.thorough]

ITEMS = ["a", "b", "c", "d"]
# No item ends before it has seen the files of all four, so they must run at the same time.
MEET = """
cd /workspace
cp input "$ITEM.copy"
echo "$NODE" > "$ITEM.node"
until [ -e a.node ] && [ -e b.node ] && [ -e c.node ] && [ -e d.node ]; do sleep 1; done
"""


def step(name, container, pod_labels=None, **spec):
    pod = {
        "metadata": {"labels": pod_labels or {}},
        "spec": {"containers": [container], "securityContext": {"fsGroup": 65532}, **spec},
    }
    return {"name": name, "job": {"maxAttempts": 1, "pod": pod}}


def test_loop_spreads_over_the_nodes_and_shares_its_files(new_namespace):
    kubectl = new_namespace()
    env = [
        {"name": "ITEM", "value": "$(item)"},
        {"name": "NODE", "valueFrom": {"fieldRef": {"fieldPath": "spec.nodeName"}}},
    ]
    # Such small pods would otherwise fit on one node. The affinity of a ReadWriteOnce workspace
    # would leave three pending.
    spread = {
        "topologyKey": "kubernetes.io/hostname",
        "maxSkew": 1,
        "whenUnsatisfiable": "DoNotSchedule",
        "nodeTaintsPolicy": "Honor",
        "labelSelector": {"matchLabels": {"app": "item"}},
    }
    write = step("write", pools.container("echo data > /workspace/input"))
    each = step(
        "each", pools.container(MEET, env=env), {"app": "item"}, topologySpreadConstraints=[spread]
    )
    each |= {"forEach": ITEMS, "dependsOn": ["write"]}
    gather = step("gather", pools.container("cd /workspace; cat *.copy *.node | paste -s"))
    gather |= {"dependsOn": ["each"]}
    gather["job"]["resultFrom"] = "LastLineText"
    spec = {
        "workspace": {"size": "1Mi", "accessMode": "ReadWriteMany"},
        "steps": [write, each, gather],
    }
    kubectl.apply(
        resources.broker(), resources.resource("FlowTemplate", "example", spec), resources.run()
    )

    with pools.connected(kubectl) as app:
        result = app.handle(file_pipeline.flow_id(kubectl, "example")).result_sync(
            timeout=pools.WAIT
        )
    words = result["gather"].split()
    assert words[:4] == ["data"] * 4
    assert set(words[4:]) >= set(WORKERS)
    file_pipeline.wait_until_nothing_remains(kubectl)
