"""Flow templates in the libSQL store: their edits, their runs, and the queries about them; decided in domain/template.py."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from anvilmq_broker.domain import commands, filters, ids, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import flow, template
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.store import protocol
from anvilmq_broker.store.libsql import adds, flows, template_rows
from anvilmq_broker.store.libsql.driver import Row
from anvilmq_broker.store.libsql.sql import Sql
from anvilmq_broker.store.protocol import Applied, Effect

if TYPE_CHECKING:
    from anvilmq_broker.store.libsql.batch import LibsqlBatch

_ROWS: Final = 100
_EVERY_TEXT_IS_BELOW: Final = "\U0010ffff"


def upsert(batch: LibsqlBatch, group: list[commands.UpsertTemplate]) -> list[Applied]:
    """Make or change templates."""
    return [Applied(_upsert_one(batch, command), []) for command in group]


def _upsert_one(batch: LibsqlBatch, command: commands.UpsertTemplate) -> commands.UpsertedTemplate | Rejection:
    if (refused := template.check(command.spec, batch.limits)) is not None:
        return refused
    stored = template_rows.find(batch.sql, command.name)
    verdict = template.upsert(stored, command, batch.now_ms)
    if isinstance(verdict, Rejection):
        return verdict
    if not command.dry_run and verdict.after is not stored:
        template_rows.save(batch.sql, verdict.after)
    return commands.UpsertedTemplate(template.record(verdict.after), verdict.outcome)


def delete(batch: LibsqlBatch, group: list[commands.DeleteTemplate]) -> list[Applied]:
    """Delete templates; their flows go on."""
    return [Applied(_delete_one(batch, command), []) for command in group]


def _delete_one(batch: LibsqlBatch, command: commands.DeleteTemplate) -> commands.DeletedTemplate | Rejection:
    stored = template_rows.find(batch.sql, command.name)
    if stored is None:
        return commands.DeletedTemplate(False) if command.allow_missing else rejections.template_not_found(command.name)
    refused = ownership.check_delete("template", command.name, stored.owner, command.owner)
    if refused is not None:
        return refused
    if command.owner is not None and not ownership.is_owner(stored.owner, command.owner):
        return commands.DeletedTemplate(False)
    user = batch.sql.run("user_of_template", command.name)
    if user and not command.force:
        return rejections.template_in_use(command.name, user[0][0])
    batch.sql.run("delete_template", command.name)
    return commands.DeletedTemplate(True)


def release(batch: LibsqlBatch, command: commands.ReleaseDefinition) -> Applied:
    """Take the owner off a template."""
    stored = template_rows.find(batch.sql, command.name)
    if stored is None or not ownership.is_owner(stored.owner, command.owner):
        return Applied(commands.ReleasedDefinition(False), [])
    template_rows.save(batch.sql, replace(stored, owner=None, updated_ms=batch.now_ms))
    return Applied(commands.ReleasedDefinition(True), [])


# ------------------------------------------------------------------------------------------------- running


def run(batch: LibsqlBatch, group: list[commands.RunTemplate]) -> list[Applied]:
    """Render templates and add their flows."""
    return [_run_one(batch, command) for command in group]


def _run_one(batch: LibsqlBatch, command: commands.RunTemplate) -> Applied:
    found = template_rows.find(batch.sql, command.name)
    asked = template.digest(command, found)
    key = template.run_key(command.name, command.run_key) if command.run_key and not command.dry_run else ""
    if key and (earlier := _find_run(batch, command, key, asked)) is not None:
        return Applied(earlier, [])
    if (refused := template.check_run(found, command)) is not None or found is None:
        assert refused is not None
        return Applied(refused, [])
    name = template.DRY_RUN if command.dry_run else ids.encode(batch.now_ms, batch.staged.next_number)
    at = template.Run(name, batch.now_ms)
    nodes = template.render(found, command.parameters_json, at, batch.limits, command.headers)
    if isinstance(nodes, Rejection):
        return Applied(nodes, [])
    if key:
        nodes[0] = replace(nodes[0], job=replace(nodes[0].job, key=key, singleton=False, digest=asked))
    writer = adds.Writer(batch)
    if (refused := _refuse(batch, writer, nodes)) is not None:
        return Applied(refused, [])
    if command.dry_run:
        return Applied(commands.RanTemplate(None, found.content_hash, nodes=nodes), [])
    effects: list[Effect] = []
    root = flows.make(batch, writer, nodes, effects, template=command.name)
    writer.flush()
    if key:
        job_ = nodes[0].job
        batch.sql.run("name_run", batch.get_or_make_queue(job_.queue).id, job_.name, key, found.content_hash)
    effects += flows.told(nodes)
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return Applied(commands.RanTemplate(commands.JobRef(root, batch.now_ms), found.content_hash), effects)


def _find_run(
    batch: LibsqlBatch, command: commands.RunTemplate, key: str, asked: bytes
) -> commands.RanTemplate | Rejection | None:
    """What the run key stands for."""
    for queue_id, name, number, created_ms, digest, expires_at, content_hash in batch.sql.run("find_run", key):
        if expires_at is None or expires_at > batch.now_ms:
            ref = commands.JobRef(number, created_ms)
            if template.is_same(digest, asked):
                return commands.RanTemplate(ref, content_hash, existing=True)
            return template.reused(command, commands.NewJob(batch.queue_name(queue_id), name), ref)
    return None


def _refuse(batch: LibsqlBatch, writer: adds.Writer, nodes: list[commands.NewNode]) -> Rejection | None:
    writer.look_up_keys([node.job for node in nodes])
    return flow.check_size(nodes, batch.limits) or flows.Check(batch, writer).refuse(nodes, "root")


def nodes_of_tick(
    batch: LibsqlBatch, writer: adds.Writer, spec: commands.SchedulerSpec, tick_ms: int
) -> list[commands.NewNode] | Rejection:
    """The tree that a tick of this definition makes now."""
    assert spec.flow is not None
    found = template_rows.find(batch.sql, spec.flow.template)
    if found is None:
        return rejections.template_not_found(spec.flow.template)
    at = template.Run(ids.encode(batch.now_ms, batch.staged.next_number), tick_ms, spec.time_zone)
    given = template.target_parameters(spec.flow, at)
    if isinstance(given, Rejection):
        return given
    nodes = template.render(found, given, at, batch.limits)
    if isinstance(nodes, Rejection):
        return nodes
    return _refuse(batch, writer, nodes) or nodes


def make_run(
    batch: LibsqlBatch,
    writer: adds.Writer,
    nodes: list[commands.NewNode],
    origin: job.Origin,
    name: str,
    effects: list[Effect],
) -> commands.JobRef:
    """Collect the flow of a tick or a trigger. name: of the template."""
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return commands.JobRef(flows.make(batch, writer, nodes, effects, origin, name), batch.now_ms)


def refuse_target(batch: LibsqlBatch, target: commands.FlowTarget | None) -> Rejection | None:
    """Why a recurring definition cannot have this target."""
    return None if target is None else template.check_target(target, partial(template_rows.find, batch.sql))


# ------------------------------------------------------------------------------------------------- queries


def get_template(sql: Sql, query: commands.GetTemplate) -> commands.TemplateFound | Rejection:
    """Answer GetTemplate."""
    found = template_rows.find(sql, query.name)
    return commands.TemplateFound(template.record(found)) if found else rejections.template_not_found(query.name)


def list_templates(sql: Sql, query: commands.ListTemplates) -> commands.TemplatePage:
    """Answer ListTemplates."""
    page: list[commands.TemplateRecord] = []
    size, last = 0, query.after
    for looked, row in enumerate(_templates(sql, query)):
        it = template_rows.to_template(row)
        matched = filters.template_matches(query, [node.job.queue for node in it.spec.nodes])
        record = template.record(it, nodes=False)
        size += template.listed_size(record) if matched else 0
        full = matched and bool(page) and (len(page) == query.limit or size > template.PAGE_BYTES)
        if full or looked == filters.MAX_SCANNED_ROWS:
            return commands.TemplatePage(page, last)
        last = it.name
        if matched:
            page.append(record)
    return commands.TemplatePage(page)


def _templates(sql: Sql, query: commands.ListTemplates) -> Iterator[Row]:
    after, below = query.after, query.name_prefix + _EVERY_TEXT_IS_BELOW
    while found := sql.run("list_templates", after, query.name_prefix, below, _ROWS):
        yield from found
        if len(found) < _ROWS:
            return
        after = found[-1][0]
