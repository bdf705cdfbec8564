"""The annotation with which the kubectl plugin asks the operator for a restore, and its
progress.
"""

from enum import StrEnum
from typing import Annotated, Final

import msgspec

ANNOTATION: Final = "anvilmq.io/restore"
REPLACED_PREFIX: Final = "replaced/"
"""Starts the name of a database that an earlier restore has replaced."""
_ID: Final = r"[A-Za-z0-9][A-Za-z0-9-]{0,62}"
SOURCE_PATTERN: Final = rf"\A([A-Za-z0-9._-]{{1,252}}\.db|{REPLACED_PREFIX}{_ID})\Z"


class Request(msgspec.Struct, frozen=True, rename="camel", kw_only=True):
    """The annotation's value, as JSON.

    Attributes:
        broker_uid: A copy of the Broker has another UID, so it ignores the request.
        previous_id: The ID in `status.restore` when the request was made. The request is ignored
            once that has changed, so applying an old annotation again does not repeat it.
        backup: A file in the backup location, or a replaced database.
        image: The image that will serve the data, as shown to the user.
        time: When the request was made, in RFC 3339 format.
    """

    id: Annotated[str, msgspec.Meta(pattern=rf"\A{_ID}\Z")]
    broker_uid: str
    previous_id: str
    backup: Annotated[str, msgspec.Meta(pattern=SOURCE_PATTERN)]
    image: Annotated[str, msgspec.Meta(max_length=512)]
    hold: bool
    time: str


class Phase(StrEnum):
    """Values of a Broker's `status.restore.phase`."""

    VERIFYING = "Verifying"
    STOPPING = "Stopping"
    RESTORING = "Restoring"
    STARTING = "Starting"
    BACKING_UP = "BackingUp"
    COMPLETED = "Completed"
    REFUSED = "Refused"
    FAILED = "Failed"


EXCLUSIVE_PHASES: Final = (Phase.VERIFYING, Phase.STOPPING, Phase.RESTORING)
"""Until the database has been swapped, no other restore can start."""
