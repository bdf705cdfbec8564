"""Recurring definitions in the memory store: their commands, their ticks, and the queries about them."""

from __future__ import annotations

from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events, export_rows, filters, ownership, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import template
from anvilmq_broker.domain.jobs import job, view
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import definitions, scheduler
from anvilmq_broker.domain.schedules.scheduler import Scheduler
from anvilmq_broker.domain.state import Concurrency
from anvilmq_broker.store import protocol
from anvilmq_broker.store.memory import flows, templates
from anvilmq_broker.store.memory.tables import Definition
from anvilmq_broker.store.protocol import Effect, TakeSlot

if TYPE_CHECKING:
    from anvilmq_broker.store.memory.batch import MemoryBatch
    from anvilmq_broker.store.memory.store import MemoryStore

Outcome = tuple[commands.Outcome, list[Effect]]
PAGE_BYTES = 3 << 20


def apply(batch: MemoryBatch, command: commands.SchedulerCommand, take_slot: TakeSlot) -> Outcome:
    """Carry out one command."""
    match command:
        case commands.UpsertScheduler():
            return _upsert(batch, command)
        case commands.DeleteScheduler():
            return _delete(batch, command)
        case commands.SuspendScheduler():
            return _suspend(batch, command)
        case commands.TriggerScheduler():
            return _trigger(batch, command, take_slot)
        case commands.FireDue():
            return commands.Done(), _fire_due(batch, command, take_slot)
        case commands.ReanchorSchedulers():
            return _reanchor(batch, command)
        case commands.ReleaseDefinition():
            return _release(batch, command)


def _upsert(batch: MemoryBatch, command: commands.UpsertScheduler) -> Outcome:
    store, kept = batch.store, batch.store.schedulers.get(command.name)
    target = command.spec.flow
    if target is not None and (refused := template.check_target(target, store.templates.get)) is not None:
        return refused, []
    verdict = definitions.upsert(kept.it if kept else None, command, store.rng.token, batch.now_ms)
    if isinstance(verdict, Rejection):
        return verdict, []
    effects: list[Effect] = []
    if not command.dry_run and (kept is None or verdict.after is not kept.it):
        if kept is None:
            number = store.numbers["scheduler"]
            store.numbers.put("scheduler", number + 1)
            kept = Definition(number, verdict.after)
        effects = _save(batch, replace(kept, it=verdict.after))
        if verdict.outcome is not definitions.Outcome.UNCHANGED:
            batch.log.add_tick(events.Kind.SCHEDULER_CHANGED, command.name)
    record = definitions.record(verdict.after, _last_state(store, verdict.after, batch.now_ms))
    return commands.UpsertedScheduler(record, verdict.outcome), effects


def _delete(batch: MemoryBatch, command: commands.DeleteScheduler) -> Outcome:
    kept = batch.store.schedulers.get(command.name)
    if kept is None:
        missing = commands.DeletedScheduler(False)
        return missing if command.allow_missing else rejections.scheduler_not_found(command.name), []
    if (refused := ownership.check_delete("scheduler", command.name, kept.it.owner, command.owner)) is not None:
        return refused, []
    if command.owner is not None and not ownership.is_owner(kept.it.owner, command.owner):
        return commands.DeletedScheduler(False), []
    batch.store.schedulers.put(command.name, None)
    batch.log.add_tick(events.Kind.SCHEDULER_CHANGED, command.name)
    return commands.DeletedScheduler(True), [protocol.Ticks(kept.it.uid, None)]


def _suspend(batch: MemoryBatch, command: commands.SuspendScheduler) -> Outcome:
    kept = batch.store.schedulers.get(command.name)
    if kept is None:
        return rejections.scheduler_not_found(command.name), []
    after = definitions.suspend(kept.it, command.suspended, batch.now_ms)
    if isinstance(after, Rejection):
        return after, []
    effects: list[Effect] = []
    if after is not kept.it:
        effects = _save(batch, replace(kept, it=after))
        batch.log.add_tick(events.Kind.SCHEDULER_CHANGED, command.name)
    return commands.SchedulerFound(definitions.record(after, _last_state(batch.store, after, batch.now_ms))), effects


def _release(batch: MemoryBatch, command: commands.ReleaseDefinition) -> Outcome:
    if command.kind == template.TEMPLATE_TYPE:
        return templates.release(batch, command), []
    kept = batch.store.schedulers.get(command.name)
    if kept is None or not ownership.is_owner(kept.it.owner, command.owner):
        return commands.ReleasedDefinition(False), []
    effects = _save(batch, replace(kept, it=replace(kept.it, owner=None, updated_ms=batch.now_ms)))
    batch.log.add_tick(events.Kind.SCHEDULER_CHANGED, command.name)
    return commands.ReleasedDefinition(True), effects


def _reanchor(batch: MemoryBatch, command: commands.ReanchorSchedulers) -> Outcome:
    later = sorted((it for it in batch.store.schedulers.values() if it.it.uid > command.after), key=_uid)
    effects: list[Effect] = []
    for kept in later[: command.limit]:
        after = definitions.reanchored(kept.it, batch.now_ms)
        if after is not kept.it:
            effects += _save(batch, replace(kept, it=after))
    return commands.Reanchored(later[command.limit - 1].it.uid if len(later) > command.limit else ""), effects


def _save(batch: MemoryBatch, kept: Definition) -> list[Effect]:
    batch.store.schedulers.put(kept.it.name, kept)
    return [protocol.ticks_of(kept.it)]


def _uid(kept: Definition) -> str:
    return kept.it.uid


# ---------------------------------------------------------------------------------------- ticks and triggers


def _trigger(batch: MemoryBatch, command: commands.TriggerScheduler, take_slot: TakeSlot) -> Outcome:
    store, kept = batch.store, batch.store.schedulers.get(command.name)
    if kept is None:
        return rejections.scheduler_not_found(command.name), []
    place = (kept.number, command.run_key)
    earlier = store.triggers.get(place) if command.run_key else None
    if earlier is not None and earlier[1] > batch.now_ms - retention.TRIGGERS_MS:
        return commands.TriggeredScheduler(earlier[0], existing=True, is_flow=earlier[2]), []
    target = _target(batch, kept.it, batch.now_ms)
    if isinstance(target, Rejection):
        return target, []
    effects: list[Effect] = flows.told([node.job for node in target], "scheduler")
    run, is_flow = _run(batch, kept, target, batch.now_ms, take_slot, effects), kept.it.spec.flow is not None
    if command.run_key:
        store.triggers.put(place, (run, batch.now_ms, is_flow))
    effects += _save(batch, replace(kept, it=replace(kept.it, last_run=run, last_is_flow=is_flow)))
    return commands.TriggeredScheduler(run, is_flow=is_flow), effects


def _fire_due(batch: MemoryBatch, command: commands.FireDue, take_slot: TakeSlot) -> list[Effect]:
    effects: list[Effect] = []
    told, first = protocol.Ticked([]), batch.store.numbers["job"]
    by_uid = {it.it.uid: it for it in batch.store.schedulers.values()}
    for uid in command.uids:
        if (kept := by_uid.get(uid)) is not None:
            told = _fire(batch, kept, command.serving_since_ms, take_slot, effects, told)
    if told != protocol.Ticked([]):
        effects.append(told)
    made = [batch.store.jobs[number].job.queue for number in range(first, batch.store.numbers["job"])]
    effects += [protocol.Added(queue, made.count(queue), source="scheduler") for queue in dict.fromkeys(made)]
    return effects


def _fire(
    batch: MemoryBatch,
    kept: Definition,
    since_ms: int,
    take_slot: TakeSlot,
    effects: list[Effect],
    told: protocol.Ticked,
) -> protocol.Ticked:
    plan = scheduler.plan(kept.it, batch.now_ms, since_ms)
    after, late = plan.after, list[int]()
    for tick in plan.ticks:
        if (kept.number, tick) not in batch.store.ticks:
            run = _fire_tick(batch, kept, tick, take_slot, effects)
            number = None
            if isinstance(run, commands.JobRef):
                after, number = scheduler.fired(after, tick, run), run.number
                late.append(batch.now_ms - (scheduler.due_ms(kept.it) or 0 if tick == kept.it.next_tick_ms else tick))
            else:
                after = scheduler.skipped(after, *(run or ()))
                batch.log.add_tick(events.Kind.SCHEDULER_SKIPPED, after.name, tick)
            batch.store.ticks.put((kept.number, tick), (batch.now_ms, number))
    if after != kept.it:
        _save(batch, replace(kept, it=after))
    effects.append(protocol.ticks_of(after))
    return protocol.Ticked(
        told.late_ms + late,
        told.skipped + after.skipped_count - kept.it.skipped_count,
        told.missed + after.missed_count - kept.it.missed_count,
    )


def _fire_tick(
    batch: MemoryBatch, kept: Definition, tick: int, take_slot: TakeSlot, effects: list[Effect]
) -> commands.JobRef | tuple[str, str] | None:
    """The run of the tick; why it was refused; or None: forbidden by a run that goes on [6.6]."""
    policy, going_on = kept.it.spec.concurrency_policy, sorted(batch.store.jobs.runs.get(kept.number, ()))
    if policy == Concurrency.FORBID and going_on:
        return None
    before, by, replaced = batch.mark(), commands.JobRef(batch.store.numbers["job"], batch.now_ms), list[Effect]()
    if policy == Concurrency.REPLACE:
        # First: the new run may need their keys and their room.
        replaced = flows.cancel_all(batch, _whole(batch, going_on), caused_by=by)[2]
    target = _target(batch, kept.it, tick)
    if isinstance(target, Rejection):
        batch.reset(before)
        return target.reason, target.message
    effects += replaced
    run = _run(batch, kept, target, tick, take_slot, effects)
    root = target[0].job
    batch.log.add_tick(
        events.Kind.SCHEDULER_TICKED, kept.it.name, tick, root.queue, root.name, (run.number, run.created_ms)
    )
    return run


def _whole(batch: MemoryBatch, runs: list[int]) -> list[int]:
    """The runs with all nodes of their flows, from the top down."""
    jobs = batch.store.jobs
    found = set(runs)
    for number in runs:
        if (of := jobs[number].job.flow) is not None:
            found |= {entry.job.number for entry in jobs.of_flow(of)}
    return sorted(found)


def _target(batch: MemoryBatch, it: Scheduler, tick: int) -> list[commands.NewNode] | Rejection:
    """What a run of the definition makes; of a job alone, one node."""
    if it.spec.flow is not None:
        return templates.nodes_of_tick(batch, it.spec, tick)
    if it.spec.job is None:
        return rejections.no_target(it.name)
    return batch.find_no_room(it.spec.job.queue) or [commands.NewNode(it.spec.job)]


def _run(
    batch: MemoryBatch,
    kept: Definition,
    target: list[commands.NewNode],
    tick: int,
    take_slot: TakeSlot,
    effects: list[Effect],
) -> commands.JobRef:
    origin, of = job.Origin(kept.number, kept.it.name, tick), kept.it.spec.flow
    if of is not None:
        return templates.make_run(batch, target, origin, of.template, take_slot, effects)
    return batch.make_run(target[0].job, origin, take_slot, effects)


# --------------------------------------------------------------------------------------------------- queries


def query(
    store: MemoryStore, query: commands.GetScheduler | commands.ListSchedulers | commands.ListDefinitions, now_ms: int
) -> commands.Answer:
    """Answer from committed state."""
    match query:
        case commands.GetScheduler():
            kept = store.schedulers.get(query.name)
            if kept is None:
                return rejections.scheduler_not_found(query.name)
            return commands.SchedulerFound(definitions.record(kept.it, _last_state(store, kept.it, now_ms)))
        case commands.ListSchedulers():
            return _list(store, query, now_ms)
        case commands.ListDefinitions():
            return _list_owned(store, query)


def _last_state(store: MemoryStore, it: Scheduler, now_ms: int) -> int:
    entry = store.jobs.find(it.last_run) if it.last_run is not None else None
    return int(view.reported_state(entry.job, now_ms)) if entry is not None else 0


def _list(store: MemoryStore, query: commands.ListSchedulers, now_ms: int) -> commands.SchedulerPage:
    found: list[commands.SchedulerRecord] = []
    last, size = query.after, 0
    names = [name for name in sorted(store.schedulers) if name > query.after]
    for looked, name in enumerate(names):
        it = store.schedulers[name].it
        queue, of = it.spec.job.queue if it.spec.job else "", it.spec.flow.template if it.spec.flow else ""
        matched = filters.definition_matches(query, name, queue, of)
        size += definitions.listed_size(it.spec) if matched else 0
        full = matched and bool(found) and (len(found) == query.limit or size > PAGE_BYTES)
        if full or looked == filters.MAX_SCANNED_ROWS:
            return commands.SchedulerPage(found, last)
        last = name
        if matched:
            found.append(definitions.record(it, _last_state(store, it, now_ms)))
    return commands.SchedulerPage(found)


def _list_owned(store: MemoryStore, query: commands.ListDefinitions) -> commands.DefinitionPage:
    owned = [
        (
            (of.kind, of.namespace, of.name, definitions.SCHEDULER_TYPE, kept.it.name),
            definitions.owned_record(kept.it, of),
        )
        for kept in store.schedulers.values()
        if (of := kept.it.owner) is not None
    ]
    found = sorted(
        (one for one in owned + templates.owned(store) if filters.owner_matches(query, one[1].owner)), key=itemgetter(0)
    )
    after = [one for one in found if query.after is None or one[0] > query.after]
    page = after[: query.limit]
    return commands.DefinitionPage([record for _, record in page], page[-1][0] if len(after) > len(page) else None)


def export(store: MemoryStore) -> dict[str, list[tuple[object, ...]]]:
    """Rows of definitions, ticks and triggers, as `view` lays them out."""
    return {
        "schedulers": [
            export_rows.scheduler_row(kept.number, kept.it)
            for kept in sorted(store.schedulers.values(), key=attrgetter("number"))
        ],
        "ticks": [(*key, *row) for key, row in sorted(store.ticks.items())],
        "triggers": [
            (*key, run.number, run.created_ms, at, is_flow)
            for key, (run, at, is_flow) in sorted(store.triggers.items())
        ],
    }
