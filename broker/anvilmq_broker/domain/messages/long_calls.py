"""Messages for commands that span transactions. Only the engine and the store exchange them."""

import msgspec

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.flows import AddedFlows


class RunDeferred(msgspec.Struct, frozen=True, array_like=True, tag=950):
    """Execute the next task that an earlier command left pending. Returns BulkFinished or Done."""


class AddLetters(msgspec.Struct, frozen=True, array_like=True, tag=954):
    """Add the oldest of the dead letters that are waiting (rule 1.16). Returns Done."""


class BulkAccepted(msgspec.Struct, frozen=True, array_like=True, tag=951):
    """A large AddFlows command is valid and is stored. RunDeferred commands create its jobs."""


class BulkFinished(msgspec.Struct, frozen=True, array_like=True, tag=952):
    """The response to the AddFlows command that was accepted last."""

    result: AddedFlows | Rejection


class AwaitingRender(msgspec.Struct, frozen=True, array_like=True, tag=953):
    """The command must be repeated once its template is rendered. For FireDue, this applies only to
    `uids`.
    """

    uids: list[str] = []


LongCallOutcome = BulkAccepted | BulkFinished | AwaitingRender
