"""The steps of a definition's reconciliation that depend on its kind."""

from abc import ABC, abstractmethod
from typing import Any, ClassVar

from anvilmq import errors
from anvilmq_manifests import field_paths
from anvilmq_operator import model
from anvilmq_operator.controllers.context import Context
from anvilmq_operator.plan import diagnoses, view
from anvilmq_operator.plan.definitions.definition import Stored
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.plan.view import BrokerView
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import types_pb2


class Kind(ABC):
    """An instance serves one reconciliation of one resource."""

    resync_reasons: ClassVar[tuple[Reason, ...]] = (Reason.BROKER_NOT_READY,)
    """The temporary rejections that a resync of the namespace retries."""

    def __init__(self, ctx: Context, resource: model.Resource, broker: BrokerView) -> None:
        self.ctx = ctx
        self.resource = resource
        self.broker = broker
        self.namespace = resource.key.namespace

    async def obstacle(self) -> Diagnosis | None:
        """Return what the definition must wait for before it is sent. Raises KubeError."""
        return None

    @abstractmethod
    async def upsert(self) -> tuple[Stored, types_pb2.UpsertOutcome]:
        """Send the definition and return its stored state. Raises AnvilError, KubeError or
        Malformed.
        """

    @staticmethod
    @abstractmethod
    async def delete(ctx: Context, namespace: str, name: str, owner: types_pb2.Owner) -> None:
        """Delete a definition if it exists. Raises AnvilError."""

    async def complete_status(
        self, status: dict[str, Any] | None, stored: Stored | None
    ) -> dict[str, Any] | None:
        """Add this kind's details to the new status. None stands for an unchanged status."""
        return status

    def diagnosis(self, error: errors.AnvilError) -> Diagnosis:
        """Convert a broker's error to a condition's reason and message, with fields named as in the
        manifest.

        If the broker is too old but is about to be upgraded, the result is a wait for that upgrade
        instead.
        """
        diagnosis = view.unless_upgrading(diagnoses.from_error(error), self.broker)
        return Diagnosis(diagnosis.reason, self.with_manifest_fields(diagnosis.message))

    def with_manifest_fields(self, message: str) -> str:
        return field_paths.translate(
            message, {"kind": self.resource.key.kind, "spec": self.resource.spec}
        )
