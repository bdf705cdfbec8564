"""The Kubernetes client's requests. `make e2e-lowest` repeats these tests with the lowest
supported version of aiohttp.
"""

import pytest

from anvilmq_operator import model
from tests.unit.operator_.harness import NAMESPACE, running


@pytest.fixture
async def harness(tmp_path):
    async with running(tmp_path, over_http=True) as harness:
        yield harness


@pytest.mark.parametrize(
    "text", ["plain", "é \u2028 \x7f \U0001f680", r"C:\Users"], ids=["ascii", "emoji", "backslash"]
)
async def test_server_side_apply_preserves_text(harness, text):
    kube, metadata = harness.ctx.kube, {"name": "a", "namespace": NAMESPACE}
    pool = await kube.apply(
        {"kind": "WorkerPool", "metadata": metadata, "spec": {"command": [text]}}
    )
    await kube.apply_status(model.resource("WorkerPool", pool), {"workers": text})
    harness.api.statuses.clear()  # This status is not a complete one.
    stored = harness.api.get("WorkerPool", "a")
    assert (stored["spec"], stored["status"]) == ({"command": [text]}, {"workers": text})
    assert 'verb="server_side_apply"} 2.0' in harness.ctx.telemetry.text().decode()
