"""The state that the steps of a Broker's reconciliation share."""

import secrets
from functools import partial

import msgspec

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq.rpc.paging import all_pages
from anvilmq_operator import conditions, model
from anvilmq_operator.clients.rpc import PAGE
from anvilmq_operator.controllers.brokers.restores import Restorer
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition
from anvilmq_operator.render import tokens as t
from anvilmq_proto.v1 import queue_service_pb2, system_service_pb2


def effective(
    ctx: Context, spec: model.BrokerSpec, defaults: model.BrokerDefaults
) -> EffectiveBroker:
    """Return the spec with the defaults applied."""
    settings = ctx.settings
    operator_namespace, _, _ = settings.manager.partition("/")  # The format is NAMESPACE/RELEASE.
    return model.effective(spec, defaults, settings.broker_image, operator_namespace)


class Reconciliation:
    """State for a single reconciliation of a Broker."""

    def __init__(self, ctx: Context, resource: model.Resource, spec: model.BrokerSpec) -> None:
        self.ctx = ctx
        self.resource = resource
        self.broker = effective(ctx, spec, ctx.settings.broker_defaults)
        self.namespace = resource.key.namespace
        self.stalled: Diagnosis | None = None
        self.rotating = False
        """Whether the broker has yet to load a new token."""
        self.previous_upgrade_reason = conditions.reason_of(resource.status, Condition.UP_TO_DATE)
        self.connection_error = ""
        self.info: system_service_pb2.GetServerInfoResponse | None = None
        """The broker's latest description of itself, if it has responded."""
        self.restorer = Restorer(ctx, resource, self.broker, self.with_image)
        # Access tokens for the broker, in case it needs new ones. They are generated here, so that
        # every pass of the reconciliation uses the same values.
        self.new_tokens = t.NewTokens(secrets.token_urlsafe(32), secrets.token_urlsafe(32))

    def with_image(self, image: str) -> EffectiveBroker:
        spec = msgspec.structs.replace(self.broker.spec, image=image, backup=self.broker.own_backup)
        return effective(self.ctx, spec, self.broker.defaults)

    async def fetch_version(self) -> str:
        """Return the broker's version, or an empty string if it does not respond."""
        request = system_service_pb2.GetServerInfoRequest()
        try:
            info = await self.ctx.brokers.call(self.namespace, Admin.get_server_info, request)
        except errors.AnvilError as error:
            self.ctx.log.info("broker_silent", namespace=self.namespace, error=str(error))
            self.connection_error = f"the pod is ready, but the operator cannot reach it; check DNS and network policies: {error}"
            await self.ctx.brokers.refresh_endpoint(self.namespace)
            return ""
        self.info = info
        self.connection_error = ""
        return str(info.version)

    async def fetch_storage(self) -> system_service_pb2.GetStorageInfoResponse | None:
        request = system_service_pb2.GetStorageInfoRequest(skip_counts=True)
        try:
            return await self.ctx.brokers.call(self.namespace, Admin.get_storage_info, request)
        except errors.AnvilError as error:
            self.ctx.log.info("broker_silent", namespace=self.namespace, error=str(error))
            return None

    async def fetch_paused_queues(self) -> tuple[str, ...] | None:
        """Return the queues whose pause has outlived its resource, or None to keep the status.

        Only the deletion of a Queue adds such a queue, so a broker without any is rarely asked.
        """
        checked = self.ctx.registry.without_orphaned_pauses
        if self.namespace in checked and "pausedQueues" not in self.resource.status:
            return None
        checked.add(self.namespace)  # A deletion during the calls undoes this.
        request = queue_service_pb2.ListQueuesRequest(page_size=PAGE)
        fetch = partial(self.ctx.brokers.call, self.namespace, Admin.list_queues, request)
        try:
            queues = [queue async for page in all_pages(request, fetch) for queue in page.queues]
        except errors.AnvilError as error:
            self.ctx.log.info("broker_silent", namespace=self.namespace, error=str(error))
            checked.discard(self.namespace)
            return None
        names = tuple(queue.queue for queue in queues if queue.pause_is_orphaned)
        if names:
            checked.discard(self.namespace)
        return names
