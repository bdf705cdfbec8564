"""Records the templates that unfinished graphs use, and keeps the revisions that they are pinned to
(rule 9.13).

A revision is copied only when its template changes, and is deleted when its last graph ends.
"""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.templates import TemplateRecord, TemplateRuns, TemplateSpec
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import run_limits, template_rows

_MAX_COUNTED: Final = 1_000


def begin(db: Database, graph: int, stored: template.Template) -> None:
    """Record that a graph runs a template, and pin the current revisions if the template asks."""
    rows = [
        (one.name, one.revision if stored.spec.pins_runs else "")
        for one in template_rows.with_nested(db, stored)
    ]
    sql.put_template_uses(db, rows, graph)


def begin_without_template(db: Database, graph: int, steps: Iterable[NewNode]) -> None:
    """Record the templates that the steps of a graph run, when the graph itself has no template."""
    names = {node.step.template.name for node in steps if node.step and node.step.template}
    nested = filter(None, (template_rows.find(db, name) for name in sorted(names)))
    names |= {inner.name for one in nested for inner in template_rows.with_nested(db, one)}
    if names:
        sql.put_template_uses(db, [(name, "") for name in sorted(names)], graph)


def end(db: Database, graphs: Sequence[int]) -> None:
    """Release the templates of these graphs."""
    released = sorted(set(sql.delete_template_uses(db, graphs))) if graphs else ()
    for name, revision in released:
        if revision:
            sql.delete_unused_template_revision(db, name, revision)


def inherited(db: Database, node: int) -> dict[str, str]:
    """Return the revision of each template that the graphs around a node use. It is empty if they
    are not pinned.
    """
    return {name: revision for _, name, revision in sorted(sql.inherited_template_uses(db, node))}


def find_spec(db: Database, name: str, revision: str) -> TemplateSpec | None:
    """Return the pinned revision of a template, or else the current one."""
    old = sql.get_template_revision(db, name, revision) if revision else None
    return (
        msgspec.msgpack.decode(old, type=TemplateSpec) if old else template_rows.find_spec(db, name)
    )


def pinned_spec_hashes(db: Database, step: int) -> dict[str, str]:
    """Return the spec hash that each template's resource had when a step's run was pinned to it."""
    return {
        name: spec_hash
        for name, revision in inherited(db, step).items()
        if (spec_hash := _spec_hash(revision))
    }


def describe(db: Database, stored: template.Template) -> TemplateRecord:
    """Return the record that describes a stored template, with counts of its unfinished runs."""
    # Runs are counted by the revision that they are pinned to. The key "" is always present, and
    # counts unpinned runs.
    counts = dict[str, int](sql.count_template_uses(db, stored.name, _MAX_COUNTED))
    unpinned = counts.pop("")
    old = {revision: count for revision, count in counts.items() if revision != stored.revision}
    # Count the runs that wait for a slot, and the `uncounted` runs, which the current concurrency
    # limit ignores because they started before it was set.
    limited = (
        run_limits.count_runs(db, stored) if stored.spec.concurrency else run_limits.RunCounts()
    )
    # If a Kubernetes resource manages the template, a revision's name ends with a hash of that
    # resource's spec. `_spec_hash` returns "" for a revision without a hash.
    old_spec_hashes = sorted(set(map(_spec_hash, old)) - {""})
    runs = TemplateRuns(
        unpinned=unpinned,
        outdated=sum(old.values()),
        outdated_spec_hashes=old_spec_hashes,
        uncounted=limited.uncounted,
        waiting=limited.waiting,
        oldest_waiting_job_id=limited.oldest_waiting_job_id,
    )
    has_counts = runs.unpinned or runs.outdated or runs.uncounted or runs.waiting
    return replace(template.record(stored), runs=runs if has_counts else None)


def _spec_hash(revision: str) -> str:
    return revision.partition("/")[2]
