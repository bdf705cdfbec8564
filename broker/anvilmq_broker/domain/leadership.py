"""The records that replicas exchange during leader election.

Candidate and Leader are stored as JSON and read by other releases, so a new field must have a
default.
"""

from typing import Literal

import msgspec


class Candidate(msgspec.Struct, frozen=True):
    """An engine process that can become the leader.

    Attributes:
        build: A digest of the message format between the gateways and the engine.
        generation: The rollout number, which decides between incompatible builds.
        host: The address at which other replicas reach this one. It is empty for a broker without
            link certificates.
    """

    name: str
    instance_id: str
    build: str
    generation: int = 0
    host: str = ""
    port: int = 0

    def is_compatible(self, other: Candidate) -> bool:
        """Return whether the two replicas can forward requests to each other."""
        return bool(self.host and other.host) and self.build == other.build

    def supersedes(self, other: Candidate) -> bool:
        """Return whether `other` must hand over to this replica for a rolling update to proceed."""
        return self.generation > other.generation and not self.is_compatible(other)


class Leader(msgspec.Struct, frozen=True):
    """The winner of an election.

    Attributes:
        backend_pid: The process ID of its PostgreSQL session.
        elected_ms: When it began to serve, according to the database's clock.
        evictions: How many leaders in a row were evicted before this one.
        first_batch: The number of batches that the database had when it was elected, unless it is
            an earlier release.
    """

    candidate: Candidate
    epoch: int
    backend_pid: int
    elected_ms: int
    evictions: int = 0
    first_batch: int | None = None


class LastBatch(msgspec.Struct, frozen=True, tag="last_batch"):
    """The last batch that an engine committed. Its supervisor passes this to the next engine."""

    instance_id: str = ""
    number: int = 0


class LostWrites(msgspec.Struct, frozen=True):
    """Records that the database came back without some committed batches."""

    at_ms: int = 0
    batches: int = 0


class ElectionStatus(msgspec.Struct, frozen=True, tag="election"):
    """An engine's report to its supervisor. `reason` and `message` describe its connection to the
    database.
    """

    role: Literal["standby", "starting", "leader"] = "standby"
    leader: Leader | None = None
    reason: str = "connected"
    message: str = ""

    @property
    def database_available(self) -> bool:
        """Whether the engine can use the database."""
        return self.reason == "connected"
