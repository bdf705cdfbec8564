"""Flow templates in the libSQL store: their edits, their runs, and the queries about them; decided in domain/template.py."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import commands, ids, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, template
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.store import protocol
from anvilmq_broker.store.handlers import adds, flows
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import template_rows
from anvilmq_broker.store.transaction import Transaction


def upsert(tx: Transaction, group: list[commands.UpsertTemplate]) -> list[Applied]:
    """Make or change templates."""
    return [Applied(_upsert_one(tx, command), []) for command in group]


def _upsert_one(tx: Transaction, command: commands.UpsertTemplate) -> commands.UpsertedTemplate | Rejection:
    if (refused := template.check(command.spec, tx.limits)) is not None:
        return refused
    stored = template_rows.find(tx.db, command.name)
    verdict = template.upsert(stored, command, tx.now_ms)
    if isinstance(verdict, Rejection):
        return verdict
    if not command.dry_run and verdict.after is not stored:
        template_rows.save(tx.db, verdict.after)
    return commands.UpsertedTemplate(template.record(verdict.after), verdict.outcome)


def delete(tx: Transaction, group: list[commands.DeleteTemplate]) -> list[Applied]:
    """Delete templates; their flows go on."""
    return [Applied(_delete_one(tx, command), []) for command in group]


def _delete_one(tx: Transaction, command: commands.DeleteTemplate) -> commands.DeletedTemplate | Rejection:
    stored = template_rows.find(tx.db, command.name)
    if stored is None:
        return commands.DeletedTemplate(False) if command.allow_missing else rejections.template_not_found(command.name)
    refused = ownership.check_delete("template", command.name, stored.owner, command.owner)
    if refused is not None:
        return refused
    if command.owner is not None and not ownership.is_owner(stored.owner, command.owner):
        return commands.DeletedTemplate(False)
    user = tx.db.scalar("user_of_template", command.name)
    if user and not command.force:
        return rejections.template_in_use(command.name, user)
    tx.db.run("delete_template", command.name)
    return commands.DeletedTemplate(True)


def release(tx: Transaction, command: commands.ReleaseDefinition) -> Applied:
    """Take the owner off a template."""
    stored = template_rows.find(tx.db, command.name)
    if stored is None or not ownership.is_owner(stored.owner, command.owner):
        return Applied(commands.ReleasedDefinition(False), [])
    template_rows.save(tx.db, replace(stored, owner=None, updated_ms=tx.now_ms))
    return Applied(commands.ReleasedDefinition(True), [])


def run(tx: Transaction, command: commands.RunTemplate) -> Applied:
    """Render templates and add their flows."""
    found = template_rows.find(tx.db, command.name)
    asked = template.digest(command, found)
    key = template.run_key(command.name, command.run_key) if command.run_key and not command.dry_run else ""
    if key and (earlier := _find_run(tx, command, key, asked)) is not None:
        return Applied(earlier, [])
    if (refused := template.check_run(found, command)) is not None or found is None:
        assert refused is not None
        return Applied(refused, [])
    name = template.DRY_RUN if command.dry_run else ids.encode(tx.now_ms, tx.staged.next_number)
    at = template.Run(name, tx.now_ms)
    nodes = template.render(found, command.parameters_json, at, tx.limits, command.headers)
    if isinstance(nodes, Rejection):
        return Applied(nodes, [])
    if key:
        nodes[0] = replace(nodes[0], job=replace(nodes[0].job, key=key, singleton=False, digest=asked))
    writer = adds.Writer(tx)
    if (refused := _refuse(tx, writer, nodes)) is not None:
        return Applied(refused, [])
    if command.dry_run:
        return Applied(commands.RanTemplate(None, found.content_hash, nodes=nodes), [])
    effects: list[Effect] = []
    root = flows.make(tx, writer, nodes, effects, template=command.name)
    writer.flush()
    if key:
        job_ = nodes[0].job
        tx.db.run("name_run", tx.get_or_make_queue(job_.queue).id, job_.name, key, found.content_hash)
    effects += flows.told(nodes)
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return Applied(commands.RanTemplate(commands.JobRef(root, tx.now_ms), found.content_hash), effects)


def _find_run(
    tx: Transaction, command: commands.RunTemplate, key: str, asked: bytes
) -> commands.RanTemplate | Rejection | None:
    """What the run key stands for."""
    for queue_id, name, number, created_ms, digest, expires_at, content_hash in tx.db.run("find_run", key):
        if expires_at is None or expires_at > tx.now_ms:
            ref = commands.JobRef(number, created_ms)
            if template.is_same(digest, asked):
                return commands.RanTemplate(ref, content_hash, existing=True)
            return template.reused(command, commands.NewJob(tx.queue_name(queue_id), name), ref)
    return None


def _refuse(tx: Transaction, writer: adds.Writer, nodes: list[commands.NewNode]) -> Rejection | None:
    writer.look_up_keys([node.job for node in nodes])
    return flow.check_size(nodes, tx.limits) or flows.Check(tx, writer).refuse(nodes, "root")


def nodes_of_tick(
    tx: Transaction, writer: adds.Writer, spec: commands.SchedulerSpec, tick_ms: int
) -> list[commands.NewNode] | Rejection:
    """The tree that a tick of this definition makes now."""
    assert spec.flow is not None
    found = template_rows.find(tx.db, spec.flow.template)
    if found is None:
        return rejections.template_not_found(spec.flow.template)
    at = template.Run(ids.encode(tx.now_ms, tx.staged.next_number), tick_ms, spec.time_zone)
    given = template.target_parameters(spec.flow, at)
    if isinstance(given, Rejection):
        return given
    nodes = template.render(found, given, at, tx.limits)
    if isinstance(nodes, Rejection):
        return nodes
    return _refuse(tx, writer, nodes) or nodes


def make_run(
    tx: Transaction,
    writer: adds.Writer,
    nodes: list[commands.NewNode],
    origin: job.Origin,
    name: str,
    effects: list[Effect],
) -> commands.JobRef:
    """Collect the flow of a tick or a trigger. name: of the template."""
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return commands.JobRef(flows.make(tx, writer, nodes, effects, origin, name), tx.now_ms)


def refuse_target(tx: Transaction, target: commands.FlowTarget | None) -> Rejection | None:
    """Why a recurring definition cannot have this target."""
    return None if target is None else template.check_target(target, partial(template_rows.find, tx.db))
