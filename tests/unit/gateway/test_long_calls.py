"""The gateway splits long reads into several queries, and shares the engine between connections."""

import asyncio

from anvilmq_broker.domain import costs
from anvilmq_broker.domain.messages.flows import AddedFlows, AddFlows, NewNode
from anvilmq_broker.gateway.context import MAX_EXPENSIVE_CALLS, Context, Identity, LoopTimers
from anvilmq_broker.gateway.limits import Limits
from anvilmq_broker.gateway.services import flows
from anvilmq_broker.store.queries import storage_queries, template_queries
from anvilmq_proto.v1.flow_service_pb2 import AddFlowBulkRequest, BatchGetFlowsRequest
from anvilmq_proto.v1.flow_template_service_pb2 import (
    ListFlowTemplatesRequest,
    UpsertFlowTemplateRequest,
)
from anvilmq_proto.v1.system_service_pb2 import GetStorageInfoRequest
from tests.support.bundles import new_job
from tests.unit.engine.rig import Rig
from tests.unit.gateway.samples import node, spec


async def test_one_connection_cannot_fill_the_queue_of_expensive_commands(monkeypatch):
    monkeypatch.setattr(costs, "MAX_CHEAP_JOBS", 0)
    async with Rig() as rig:
        context = Context(
            clock=rig.clock, timers=LoopTimers(), identity=Identity("0"), limits=Limits()
        )
        context.connected(rig.broker)
        command = AddFlows([[NewNode(new_job())]])
        sources = ["busy"] * 20 + ["other"]
        *_, other = await asyncio.gather(
            *(context.submit(command, AddedFlows, source) for source in sources)
        )
        assert other.roots[0].number == MAX_EXPENSIVE_CALLS + 1


async def test_reads_that_take_several_queries_are_complete(harness, monkeypatch):
    monkeypatch.setattr(storage_queries, "RECEIPTS_PER_QUERY", 2)
    monkeypatch.setattr(flows, "_FLOWS_PER_QUERY", 2)
    roots = [node(job=spec(queue=f"q{n % 2}", idempotency_key=f"k{n}")) for n in range(5)]
    added = await harness.call("FlowService/AddFlowBulk", AddFlowBulkRequest(roots=roots))
    flow_ids = [flow.flow_id for flow in added.flows]
    response = await harness.call(
        "FlowService/BatchGetFlows", BatchGetFlowsRequest(flow_ids=flow_ids)
    )
    assert [flow.flow_id for flow in response.flows] == flow_ids
    assert (
        await harness.call("SystemService/GetStorageInfo", GetStorageInfoRequest())
    ).receipt_count == 5


async def test_page_of_templates_ends_at_the_size_limit(harness, monkeypatch):
    monkeypatch.setattr(template_queries, "MAX_SCANNED_BYTES", 1)
    for name in "ab":
        request = UpsertFlowTemplateRequest(template={"name": name, "root": node()})
        await harness.call("FlowTemplateService/UpsertFlowTemplate", request)
    token = ""
    for name in "ab":
        page = await harness.call(
            "FlowTemplateService/ListFlowTemplates", ListFlowTemplatesRequest(page_token=token)
        )
        assert [template.name for template in page.templates] == [name]
        token = page.next_page_token
    assert not token
