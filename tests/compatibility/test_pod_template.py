"""The operator takes over a FlowTemplate with pods from the previous release without changing what
its runs execute.
"""

import json

import pytest

from tests.compatibility.broker import BASELINE
from tests.unit.operator_ import harness


@pytest.mark.parametrize("name", ["pod-template.json", "pod-template-workspace.json"])
async def test_template_keeps_its_hash_handlers_and_revision(name, tmp_path):
    recorded = {body["kind"]: body for body in json.loads((BASELINE / name).read_text())}
    async with harness.running(tmp_path) as operator:
        await operator.broker_ready()
        for kind, body in json.loads(json.dumps(recorded)).items():
            operator.api.objects[kind, harness.NAMESPACE, body["metadata"]["name"]] = body
        await operator.converge("FlowTemplate", "import")
        await operator.reconciler.resync.sync_namespace(harness.NAMESPACE)
        await operator.settle()
        current = {
            kind: operator.api.get(kind, body["metadata"]["name"])
            for kind, body in recorded.items()
        }
        [stored] = await operator.definitions()

    assert stored.owner.spec_hash == recorded["FlowTemplate"]["status"]["appliedHash"]
    assert current["FlowTemplate"]["status"]["appliedHash"] == stored.owner.spec_hash
    # This mark only leaves a wait for Kueue out of the start timeout.
    marked = [
        handler | {"hasDefaultStartTimeout": True} if "pod" in handler else handler
        for handler in recorded["WorkerPool"]["spec"]["handlers"]
    ]
    assert current["WorkerPool"]["spec"]["handlers"] == marked
    assert current["ControllerRevision"]["data"] == recorded["ControllerRevision"]["data"]
