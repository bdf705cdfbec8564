"""Who may change a recurring definition, and what a change comes to (semantics 6.5, 6.7, api 9.16); pure decisions.

A definition that comes from a custom resource is its owner's: only a call from that resource changes it. A resource of
the same kind, namespace and name under a new uid was deleted and made again: it takes over.
"""

from __future__ import annotations

from anvilmq_broker.domain import commands, rejections
from anvilmq_broker.domain.errors import Rejection


def check_delete(
    kind: str, name: str, stored: commands.Owner | None, wanted: commands.Owner | None
) -> Rejection | None:
    """A definition with an owner is not deleted by a call without one. kind, stored, wanted: as in not_its_own."""
    return rejections.owned_by_crd(name, stored, "delete", kind) if stored and wanted is None else None


def is_owner(stored: commands.Owner | None, owner: commands.Owner) -> bool:
    """Whether a definition with the owner `stored` belongs to this very resource."""
    return stored is not None and stored.uid == owner.uid


def check_upsert(
    kind: str, name: str, stored: commands.Owner | None, wanted: commands.Owner | None, *, adopt: bool
) -> Rejection | None:
    """Why an upsert may not change a definition. kind: scheduler or template. stored, wanted: the owners."""
    if wanted is None:
        return rejections.owned_by_crd(name, stored, "edit", kind) if stored else None
    if stored is None:
        return None if adopt else rejections.name_conflict(name, None, f"{kind}.name", kind)
    if _resource(wanted) == _resource(stored):
        # The same uid, or a resource that was made anew under its old name: that one takes over.
        return None
    return rejections.name_conflict(name, stored, f"{kind}.name", kind)


def is_stale(stored: commands.Owner | None, wanted: commands.Owner | None) -> bool:
    """Whether the very resource that owns the definition wants it as it was in an earlier generation."""
    return (
        stored is not None and wanted is not None and stored.uid == wanted.uid and wanted.generation < stored.generation
    )


def _resource(owner: commands.Owner) -> tuple[str, str, str]:
    return owner.kind, owner.namespace, owner.name
