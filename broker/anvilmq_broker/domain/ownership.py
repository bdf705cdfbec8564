"""Decide who can change a scheduler, template or queue that a custom resource manages (rule 6.7).

Only the owning resource can change such a definition. A resource that is recreated with the same
kind, namespace and name takes over, even though its uid is new.
"""

from msgspec.structs import replace

from anvilmq_broker.domain import rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.owners import Owner


def check_delete(
    kind: str, name: str, stored: Owner | None, caller: Owner | None
) -> Rejection | None:
    """Reject the deletion of an owned definition by a caller that does not identify itself as an
    owner. Anyone can delete one that is waiting for its resource (rule 8.9).
    """
    if stored is None or stored.is_waiting or caller is not None:
        return None
    return rejections.owned_by_crd(name, stored, "delete", kind)


def restored(owner: Owner) -> Owner:
    """Mark an owner in a restored database, if an operator manages it."""
    return replace(owner, is_restored=bool(owner.manager), has_outlived_broker=False)


def outlived(owner: Owner) -> Owner:
    """Mark an owner in a database that has a new Broker, if an operator manages it."""
    return replace(restored(owner), has_outlived_broker=True)


def waiting(owner: Owner | None) -> Owner | None:
    """Mark a restored owner as waiting. One that has been applied since the restore stays as is."""
    return replace(owner, is_waiting=owner.is_restored) if owner else None


def is_left_behind(owner: Owner) -> bool:
    """Return whether anyone may change a definition, because a reinstallation omitted its resource.

    The definition may have moved into code, or to another resource.
    """
    return owner.is_waiting and owner.has_outlived_broker


def is_owner(stored: Owner | None, owner: Owner) -> bool:
    """Return whether `owner` has the same uid as the stored owner."""
    return stored is not None and stored.uid == owner.uid


def check_upsert(
    kind: str, name: str, stored: Owner | None, caller: Owner | None, *, adopt: bool
) -> Rejection | None:
    """Return a rejection if the caller is not allowed to change an existing definition.

    Args:
        kind: "scheduler", "template" or "queue".
        stored: The definition's current owner.
        caller: The owner named in the request.
        adopt: Whether the caller can take over a definition that has no owner.
    """
    if stored is not None and is_left_behind(stored):
        return None
    if caller is None:
        return rejections.owned_by_crd(name, stored, "edit", kind) if stored else None
    if stored is None:
        return None if adopt else rejections.name_conflict(name, None, f"{kind}.name", kind)
    if _resource(caller) == _resource(stored):
        # The uid is not compared, so that a recreated resource takes over.
        return None
    return rejections.name_conflict(name, stored, f"{kind}.name", kind)


def is_stale(stored: Owner | None, caller: Owner | None) -> bool:
    """Return whether the request comes from an older generation of the owning resource."""
    return (
        stored is not None
        and caller is not None
        and stored.uid == caller.uid
        and caller.generation < stored.generation
    )


def _resource(owner: Owner) -> tuple[str, str, str]:
    return owner.kind, owner.namespace, owner.name
