"""Flow templates in the memory store: their commands, their runs, and the queries about them."""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from anvilmq_broker.domain import commands, filters, ids, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import receipt
from anvilmq_broker.store import protocol
from anvilmq_broker.store.memory import flows
from anvilmq_broker.store.protocol import Effect, TakeSlot

if TYPE_CHECKING:
    from anvilmq_broker.store.memory.batch import MemoryBatch
    from anvilmq_broker.store.memory.store import MemoryStore

Outcome = tuple[commands.Outcome, list[Effect]]


def apply(batch: MemoryBatch, command: commands.TemplateCommand, take_slot: TakeSlot) -> Outcome:
    """Carry out one command."""
    match command:
        case commands.UpsertTemplate():
            return _upsert(batch, command), []
        case commands.DeleteTemplate():
            return _delete(batch, command), []
        case commands.RunTemplate():
            return _run(batch, command, take_slot)


def _upsert(batch: MemoryBatch, command: commands.UpsertTemplate) -> commands.UpsertedTemplate | Rejection:
    stored = batch.store.templates.get(command.name)
    if (refused := template.check(command.spec, batch.store.limits)) is not None:
        return refused
    verdict = template.upsert(stored, command, batch.now_ms)
    if isinstance(verdict, Rejection):
        return verdict
    if not command.dry_run and verdict.after is not stored:
        batch.store.templates.put(command.name, verdict.after)
    return commands.UpsertedTemplate(template.record(verdict.after), verdict.outcome)


def _delete(batch: MemoryBatch, command: commands.DeleteTemplate) -> commands.DeletedTemplate | Rejection:
    stored = batch.store.templates.get(command.name)
    if stored is None:
        return commands.DeletedTemplate(False) if command.allow_missing else rejections.template_not_found(command.name)
    refused = ownership.check_delete("template", command.name, stored.owner, command.owner)
    if refused is not None:
        return refused
    if command.owner is not None and not ownership.is_owner(stored.owner, command.owner):
        return commands.DeletedTemplate(False)
    users = sorted(
        name
        for name, kept in batch.store.schedulers.items()
        if kept.it.spec.flow is not None and kept.it.spec.flow.template == command.name
    )
    if users and not command.force:
        return rejections.template_in_use(command.name, users[0])
    batch.store.templates.put(command.name, None)
    return commands.DeletedTemplate(True)


def _run(batch: MemoryBatch, command: commands.RunTemplate, take_slot: TakeSlot) -> Outcome:
    store, found = batch.store, batch.store.templates.get(command.name)
    asked = template.digest(command, found)
    key = template.run_key(command.name, command.run_key) if command.run_key and not command.dry_run else ""
    earlier = next((it for it in store.receipts.values() if key and it.key == key and _stands(it, batch.now_ms)), None)
    if earlier is not None:
        ref = commands.JobRef(earlier.number, earlier.job_created_ms)
        if template.is_same(earlier.digest, asked):
            return commands.RanTemplate(ref, earlier.content_hash, existing=True), []
        return template.reused(command, commands.NewJob(earlier.queue, earlier.name), ref), []
    if (refused := template.check_run(found, command)) is not None or found is None:
        assert refused is not None
        return refused, []
    root = store.numbers["job"]
    run = template.Run(template.DRY_RUN if command.dry_run else ids.encode(batch.now_ms, root), batch.now_ms)
    nodes = template.render(found, command.parameters_json, run, store.limits, command.headers)
    if isinstance(nodes, Rejection):
        return nodes, []
    if key:
        nodes[0] = replace(nodes[0], job=replace(nodes[0].job, key=key, singleton=False, digest=asked))
    if (refused := flows.refuse(batch, nodes)) is not None:
        return refused, []
    if command.dry_run:
        return commands.RanTemplate(None, found.content_hash, nodes=nodes), []
    effects: list[Effect] = []
    flows.make(batch, nodes, take_slot, effects, template=command.name)
    if key:
        place = (nodes[0].job.queue, nodes[0].job.name, key)
        store.receipts.put(place, replace(store.receipts[place], content_hash=found.content_hash))
    effects += flows.told([node.job for node in nodes])
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return commands.RanTemplate(commands.JobRef(root, batch.now_ms), found.content_hash), effects


def _stands(it: receipt.Receipt, now_ms: int) -> bool:
    return bool(it.content_hash) and it.live(now_ms)


def nodes_of_tick(batch: MemoryBatch, spec: commands.SchedulerSpec, tick_ms: int) -> list[commands.NewNode] | Rejection:
    """The tree that a tick of this definition makes now."""
    assert spec.flow is not None
    found = batch.store.templates.get(spec.flow.template)
    if found is None:
        return rejections.template_not_found(spec.flow.template)
    run = template.Run(ids.encode(batch.now_ms, batch.store.numbers["job"]), tick_ms, spec.time_zone)
    given = template.target_parameters(spec.flow, run)
    if isinstance(given, Rejection):
        return given
    nodes = template.render(found, given, run, batch.store.limits)
    if isinstance(nodes, Rejection):
        return nodes
    return flows.refuse(batch, nodes) or nodes


def make_run(
    batch: MemoryBatch,
    nodes: list[commands.NewNode],
    origin: job.Origin,
    name: str,
    take_slot: TakeSlot,
    effects: list[Effect],
) -> commands.JobRef:
    """Make the flow of a tick or a trigger. name: of the template."""
    effects.append(protocol.FlowsAdded(1, len(nodes)))
    return commands.JobRef(flows.make(batch, nodes, take_slot, effects, origin, name), batch.now_ms)


def release(batch: MemoryBatch, command: commands.ReleaseDefinition) -> commands.ReleasedDefinition:
    """Take the owner off a template."""
    stored = batch.store.templates.get(command.name)
    if stored is None or not ownership.is_owner(stored.owner, command.owner):
        return commands.ReleasedDefinition(False)
    batch.store.templates.put(command.name, replace(stored, owner=None, updated_ms=batch.now_ms))
    return commands.ReleasedDefinition(True)


def query(store: MemoryStore, query: commands.TemplateQuery) -> commands.Answer:
    """Answer from committed state."""
    match query:
        case commands.GetTemplate():
            found = store.templates.get(query.name)
            if found is None:
                return rejections.template_not_found(query.name)
            return commands.TemplateFound(template.record(found))
        case commands.ListTemplates():
            return _list(store, query)


def _list(store: MemoryStore, query: commands.ListTemplates) -> commands.TemplatePage:
    page: list[commands.TemplateRecord] = []
    size, last = 0, query.after
    names = [name for name in sorted(store.templates) if name > query.after and name.startswith(query.name_prefix)]
    for looked, name in enumerate(names):
        it = store.templates[name]
        matched = filters.template_matches(query, [node.job.queue for node in it.spec.nodes])
        record = template.record(it, nodes=False)
        size += template.listed_size(record) if matched else 0
        full = matched and bool(page) and (len(page) == query.limit or size > template.PAGE_BYTES)
        if full or looked == filters.MAX_SCANNED_ROWS:
            return commands.TemplatePage(page, last)
        last = name
        if matched:
            page.append(record)
    return commands.TemplatePage(page)


def owned(store: MemoryStore) -> list[tuple[tuple[str, str, str, int, str], commands.DefinitionRecord]]:
    """Templates with an owner, by their place in ListDefinitions."""
    return [
        ((of.kind, of.namespace, of.name, template.TEMPLATE_TYPE, it.name), template.owned_record(it, of))
        for it in store.templates.values()
        if (of := it.owner) is not None
    ]
