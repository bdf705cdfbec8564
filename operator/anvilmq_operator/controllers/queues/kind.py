"""The reconciliation steps that apply only to Queues."""

from anvilmq.admin import Admin
from anvilmq_operator import definitions
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.controllers.definitions.base import Kind
from anvilmq_operator.plan.definitions.definition import Stored
from anvilmq_proto.v1 import queue_service_pb2, types_pb2


class QueueKind(Kind):
    async def upsert(self) -> tuple[Stored, types_pb2.UpsertOutcome]:
        request = definitions.queue_request(self.resource, self.ctx.settings.manager)
        response = await self.ctx.brokers.call(self.namespace, Admin.apply_queue, request)
        owner = response.queue.owner
        return Stored(owner.uid, owner.spec_hash), response.outcome

    @staticmethod
    async def delete(ctx: Context, namespace: str, name: str, owner: types_pb2.Owner) -> None:
        request = queue_service_pb2.ResetQueueRequest(queue=name, owner=owner)
        await ctx.brokers.call(namespace, Admin.reset_queue, request)
