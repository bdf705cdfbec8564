"""Authorizes access to schedulers and templates (rule 6.9).

The queues of a definition can change, so they are checked in the same transaction as the command.
`allowed` holds the caller's queue patterns, or None if the caller is authorized for every queue.
"""

from typing import Final

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows.template import Template
from anvilmq_broker.domain.messages.schedulers import UpsertScheduler
from anvilmq_broker.domain.queues import queue_scope
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import DefinitionType
from anvilmq_broker.store import sql
from anvilmq_broker.store.db.protocol import Database
from anvilmq_broker.store.rows import template_rows

_MAX_CHECKED_RUNS: Final = 1_000
_EVERY_QUEUE: Final = "*"
"""A placeholder for queue names that are unknown. Only a token that is authorized for every queue
matches it.
"""


def check_definition(
    db: Database, kind: int, name: str, allowed: list[str] | None
) -> Rejection | None:
    """Return a rejection if the caller may not access the named scheduler, template or queue."""
    if kind == DefinitionType.QUEUE:
        return queue_scope.check_queues([name], allowed)
    return (check_template if kind == DefinitionType.TEMPLATE else check_scheduler)(
        db, name, allowed
    )


def check_scheduler(db: Database, name: str, allowed: list[str] | None) -> Rejection | None:
    """Return a rejection if the scheduler exists and uses an unauthorized queue."""
    if allowed is None or not (rows := sql.get_scheduler_scope(db, name)):
        return None
    ((queue, template, recorded, author),) = rows
    if queue:
        return queue_scope.check_queues([queue], allowed)
    # A nested template may have changed since the queues were recorded.
    current = [
        name
        for name in template_queues(db, template or "")
        if queue_scope.allowed(name, author.split())
    ]
    return queue_scope.check_queues([*recorded.split(), *current] or [_EVERY_QUEUE], allowed)


def check_template(db: Database, name: str, allowed: list[str] | None) -> Rejection | None:
    """Return a rejection if the template exists and uses an unauthorized queue."""
    return None if allowed is None else queue_scope.check_queues(template_queues(db, name), allowed)


def check_template_users(db: Database, name: str, allowed: list[str] | None) -> Rejection | None:
    """Reject a change to a template if anything that refers to it uses an unauthorized queue.

    The schedulers that run the template are always checked. The other checks stop another team from
    taking over the name of a deleted template that is still in use.
    """
    if allowed is None:
        return None
    stored = template_rows.find(db, name)
    outer_templates: list[Template] = []
    # If this template or one nested in it is missing, its queues are not all known. Check the
    # templates that run it, and their schedulers, as well.
    if stored is None or _has_missing_nested_template(db, stored):
        outer_templates = template_rows.nesting(db, name)
    queues = {queue for outer in outer_templates for queue in outer.spec.queues}
    if stored is None:
        # Unfinished runs that refer to this name would use the new template.
        run_rows = sql.queues_of_template_runs(db, name, _MAX_CHECKED_RUNS)
        queues.update(queue for (queue,) in run_rows)
    for template_name in (name, *(outer.name for outer in outer_templates)):
        # Each row is a scheduler. If it has no recorded queues, it could use any queue.
        for _, recorded_queues in sql.scopes_of_template_users(db, template_name):
            queues.update(recorded_queues.split() or [_EVERY_QUEUE])
    return queue_scope.check_queues(sorted(queues), allowed)


def _has_missing_nested_template(db: Database, template: Template) -> bool:
    """Return whether a template refers, at any depth, to a template that does not exist."""
    existing = template_rows.with_nested(db, template)
    existing_names = {member.name for member in existing}
    referenced_names = {name for member in existing for name in member.spec.nested}
    return not referenced_names.issubset(existing_names)


class RunInputs:
    """Loads the authorized queues and templates that some schedulers need for their runs, reading
    each only once.
    """

    def __init__(self, db: Database, schedulers: list[Scheduler]) -> None:
        self._db = db
        self._schedulers = [scheduler.name for scheduler in schedulers]
        self._scopes: dict[str, str] = {}
        names = sorted(
            {scheduler.spec.flow.template for scheduler in schedulers if scheduler.spec.flow}
        )
        self._templates = dict[str, Template | None](template_rows.load_small(db, names))

    def find_template(self, name: str) -> Template | None:
        if name not in self._templates:
            self._templates[name] = template_rows.find(self._db, name)
        return self._templates[name]

    def author_scope(self, scheduler: str) -> list[str]:
        """Return the queue patterns of the token that last stored the scheduler."""
        self._scopes = self._scopes or dict(sql.get_author_scopes(self._db, self._schedulers))
        return self._scopes[scheduler].split()


def record_author(db: Database, command: UpsertScheduler) -> None:
    """Record the caller's authorized queue patterns on a scheduler that it has just stored."""
    queues = template_queues(db, command.spec.flow.template) if command.spec.flow else []
    patterns = _EVERY_QUEUE if command.allowed is None else " ".join(command.allowed)
    sql.set_scheduler_scope(db, command.name, patterns, " ".join(queues))


def record_template(db: Database, name: str) -> None:
    """Copy a template's queue names to its schedulers, so that access can be checked after the
    template is deleted.
    """
    queues = template_queues(db, name)
    text = " ".join(queues)
    users = sql.scopes_of_template_users(db, name)
    outdated_scopes = {scope for scope, recorded in users if recorded != text}
    for patterns in sorted(outdated_scopes):
        if queue_scope.check_queues(queues, patterns.split()) is None:
            sql.set_template_queues(db, name, patterns, text)


def template_queues(db: Database, name: str) -> list[str]:
    """Return the queues of a template and of those that it nests."""
    template = template_rows.find(db, name)
    templates = template_rows.with_nested(db, template) if template else []
    return sorted({queue for one in templates for queue in one.spec.queues})
