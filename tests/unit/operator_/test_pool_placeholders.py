"""Names of the placeholder handlers for deleted resources in the managed pool."""

from unittest.mock import AsyncMock, Mock

from anvilmq_operator.controllers.managed_pool import ManagedPools
from anvilmq_operator.controllers.removed_handlers import RemovedHandlers


async def test_scheduler_and_template_with_one_name_get_different_placeholders(monkeypatch):
    monkeypatch.setattr(RemovedHandlers, "clean_up", AsyncMock(return_value=False))
    pools = ManagedPools(Mock(), Mock(), Mock(), Mock(), Mock(), Mock())
    before = [
        {"name": "etl", "queues": ["jobs"], "owner": {"kind": "JobScheduler", "name": "etl"}},
        {"name": "etl/load", "queues": ["steps"], "owner": {"kind": "FlowTemplate", "name": "etl"}},
    ]
    placeholders = await pools._cancel_removed("shop", before, [], has_kube_access=True)
    assert [item["name"] for item in placeholders] == ["etl/.removed-jobscheduler", "etl/.removed-flowtemplate"]
