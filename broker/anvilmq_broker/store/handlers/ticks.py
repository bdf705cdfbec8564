"""Ticks and triggers in the libSQL store: definitions are read and written in sets, their jobs go the way of all adds.

Which ticks fire is decided in domain/scheduler.py. A tick, its job and the next tick's time are one transaction.
"""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from anvilmq_broker.domain import commands, events, rejections
from anvilmq_broker.domain.errors import Constraint, Rejection
from anvilmq_broker.domain.jobs import job
from anvilmq_broker.domain.queues import retention
from anvilmq_broker.domain.schedules import scheduler
from anvilmq_broker.domain.schedules.scheduler import Plan, Scheduler
from anvilmq_broker.domain.state import Concurrency
from anvilmq_broker.store import protocol
from anvilmq_broker.store.db.protocol import Row
from anvilmq_broker.store.handlers import adds, cancellations, flows, templates
from anvilmq_broker.store.protocol import Applied, Effect
from anvilmq_broker.store.rows import scheduler_rows
from anvilmq_broker.store.rows.scheduler_rows import Stored
from anvilmq_broker.store.transaction import Transaction

Tick = tuple[int, int]
"""Number of the definition, time of the tick."""


def fire_due(tx: Transaction, group: list[commands.FireDue]) -> list[Applied]:
    """Fire what is due of these definitions; one whose job the schema refuses spoils no other."""
    return [Applied(commands.Done(), _fire_all(tx, command)) for command in group]


def _fire_all(tx: Transaction, command: commands.FireDue) -> list[Effect]:
    try:
        return tx.attempt(partial(_fire, tx, command))
    except Constraint:
        effects: list[Effect] = []
        for uid in command.uids:
            alone = replace(command, uids=[uid])
            try:
                effects += tx.attempt(partial(_fire, tx, alone))
            except Constraint as error:
                effects += _fire(tx, alone, error)
        return effects


def _fire(tx: Transaction, command: commands.FireDue, error: Constraint | None = None) -> list[Effect]:
    """error: why no tick of them can make its job."""
    rows = tx.db.run_rows("get_due_schedulers", _of(command.uids))
    found = {stored.it.uid: stored for stored in map(scheduler_rows.to_stored, rows)}
    due = [found[uid] for uid in command.uids if uid in found]
    plans = [(stored, scheduler.plan(stored.it, tx.now_ms, command.serving_since_ms)) for stored in due]
    firing = _Firing(tx, plans, error)
    for stored, plan in plans:
        firing.fire(stored, plan)
    firing.flush()
    return firing.effects


class _Firing:
    """The ticks of one command, and the rows that they come to."""

    def __init__(self, tx: Transaction, plans: list[tuple[Stored, Plan]], error: Constraint | None) -> None:
        self.effects: list[Effect] = []
        self._tx = tx
        self._error = error
        self._writer = adds.Writer(tx)
        self._fired = _fired_before(tx, [(stored.number, tick) for stored, plan in plans for tick in plan.ticks])
        self._open_runs = _find_open_runs(
            tx,
            [
                stored.number
                for stored, plan in plans
                if plan.ticks and stored.it.spec.concurrency_policy != Concurrency.ALLOW
            ],
        )
        self._tick_rows: list[Row] = []
        self._changed: list[Stored] = []
        self._added: dict[str, int] = {}
        self._late_ms: list[int] = []
        self._skipped = 0
        self._missed = 0

    def fire(self, stored: Stored, plan: Plan) -> None:
        """Fire the ticks of one definition."""
        before, after = stored.it, plan.after
        for tick in plan.ticks:
            if (stored.number, tick) in self._fired:
                continue
            run = self._fire_tick(stored, tick)
            if isinstance(run, commands.JobRef):
                after = scheduler.fired(after, tick, run)
                self._late_ms.append(self._tx.now_ms - (_due_ms(before) if tick == before.next_tick_ms else tick))
                self._tick_rows.append((stored.number, tick, run.number))
            else:
                after = scheduler.skipped(after, run.reason, run.message) if run else scheduler.skipped(after)
                self._tx.log.add_tick(events.Kind.SCHEDULER_SKIPPED, after.name, tick)
                self._tick_rows.append((stored.number, tick, None))
        if after != before:
            self._changed.append(Stored(stored.number, after))
        self._skipped += after.skipped_count - before.skipped_count
        self._missed += after.missed_count - before.missed_count
        self.effects.append(protocol.ticks_of(after))

    def flush(self) -> None:
        """Write what was collected."""
        self._writer.flush()
        if self._tick_rows:
            self._tx.db.run_rows("insert_ticks", self._tick_rows, self._tx.now_ms)
        scheduler_rows.save_states(self._tx.db, self._changed)
        self.effects += [protocol.Added(queue, count, source="scheduler") for queue, count in self._added.items()]
        if self._late_ms or self._skipped or self._missed:
            self.effects.append(protocol.Ticked(self._late_ms, self._skipped, self._missed))

    def _fire_tick(self, stored: Stored, tick: int) -> commands.JobRef | Rejection | None:
        """The run of the tick; why it was refused; or None: forbidden by a run that goes on [6.6]."""
        it, tx = stored.it, self._tx
        policy, open_runs = it.spec.concurrency_policy, self._open_runs.get(stored.number, [])
        if policy == Concurrency.FORBID and open_runs:
            return None
        replaces = policy == Concurrency.REPLACE and open_runs
        target = self._replace(stored, tick) if replaces else self._target(it, tick)
        if isinstance(target, Rejection):
            return target
        origin, root = job.Origin(stored.number, it.name, tick), target[0].job
        run = _make(tx, self._writer, it, target, origin, self.effects)
        for node in target:
            self._added[node.job.queue] = self._added.get(node.job.queue, 0) + 1
        self._open_runs.setdefault(stored.number, []).append(run)
        tx.log.add_tick(
            events.Kind.SCHEDULER_TICKED, it.name, tick, root.queue, root.name, (run.number, run.created_ms)
        )
        return run

    def _target(self, it: Scheduler, tick: int) -> list[commands.NewNode] | Rejection:
        if self._error is not None:
            return rejections.constraint_violated(self._error.name)
        return _target(self._tx, self._writer, it, tick)

    def _replace(self, stored: Stored, tick: int) -> list[commands.NewNode] | Rejection:
        """What the tick makes in place of the runs that go on, whose keys and room it may need. If it can make nothing
        even so, they are left alone.

        Once asked they are not asked again: a thousand ticks caught up would each look at all before it.
        """
        # One of this very command has to be written before it is cancelled, and its key may be free then.
        self._writer.flush()
        self._writer.forget_keys()
        effects: list[Effect] = []

        def cancel_and_look() -> list[commands.NewNode] | Rejection:
            effects.extend(self._cancel_runs(stored.number))
            return self._target(stored.it, tick)

        target = self._tx.unless_refused(cancel_and_look)
        if not isinstance(target, Rejection):
            del self._open_runs[stored.number]
            self.effects += effects
        return target

    def _cancel_runs(self, number: int) -> list[Effect]:
        """Cancel the runs that go on, of flows every node."""
        tx = self._tx
        by = commands.JobRef(tx.staged.next_number, tx.now_ms)
        runs = {it.number: it for it in tx.load_many([run.number for run in self._open_runs[number]])}
        for flow in {it.flow for it in runs.values() if it.flow is not None}:
            runs |= {it.number: it for it in flows.nodes_of(tx, flow)}
        top_down = [runs[found] for found in sorted(runs)]
        _, _, effects = cancellations.cancel_all(tx, top_down, caused_by=by)
        return effects


def _target(tx: Transaction, writer: adds.Writer, it: Scheduler, tick: int) -> list[commands.NewNode] | Rejection:
    """What a run of the definition makes; of a job alone, one node."""
    if it.spec.flow is not None:
        return templates.nodes_of_tick(tx, writer, it.spec, tick)
    if it.spec.job is None:
        return rejections.no_target(it.name)
    return writer.find_no_room(it.spec.job.queue) or [commands.NewNode(it.spec.job)]


def _make(
    tx: Transaction,
    writer: adds.Writer,
    it: Scheduler,
    target: list[commands.NewNode],
    origin: job.Origin,
    effects: list[Effect],
) -> commands.JobRef:
    if it.spec.flow is not None:
        return templates.make_run(tx, writer, target, origin, it.spec.flow.template, effects)
    return writer.add_run(target[0].job, origin, effects)


def trigger(tx: Transaction, command: commands.TriggerScheduler) -> Applied:
    """Make a run now, whatever the schedule says."""
    stored = scheduler_rows.find(tx.db, command.name)
    if stored is None:
        return Applied(rejections.scheduler_not_found(command.name), [])
    earlier = tx.db.run("get_trigger", stored.number, command.run_key) if command.run_key else []
    for number, created_ms, triggered_ms, was_flow in earlier:
        if triggered_ms > tx.now_ms - retention.TRIGGERS_MS:
            run = commands.JobRef(number, created_ms)
            return Applied(commands.TriggeredScheduler(run, existing=True, is_flow=bool(was_flow)), [])
    writer, effects = adds.Writer(tx), list[Effect]()
    target, is_flow = _target(tx, writer, stored.it, tx.now_ms), stored.it.spec.flow is not None
    if isinstance(target, Rejection):
        return Applied(target, [])
    run = _make(tx, writer, stored.it, target, job.Origin(stored.number, stored.it.name, tx.now_ms), effects)
    writer.flush()
    if command.run_key:
        key = (stored.number, command.run_key)
        tx.db.run("put_trigger", *key, run.number, run.created_ms, tx.now_ms, int(is_flow))
    after = replace(stored.it, last_run=run, last_is_flow=is_flow)
    scheduler_rows.save(tx.db, stored, after)
    effects += [*flows.told(target, "scheduler"), protocol.ticks_of(after)]
    return Applied(commands.TriggeredScheduler(run, is_flow=is_flow), effects)


def _fired_before(tx: Transaction, wanted: list[Tick]) -> set[Tick]:
    return set(tx.db.run_rows("fired_ticks", wanted)) if wanted else set()


def _find_open_runs(tx: Transaction, numbers: list[int]) -> dict[int, list[commands.JobRef]]:
    found: dict[int, list[commands.JobRef]] = {}
    for number, run, created_ms in sorted(tx.db.run_rows("open_runs", _of(numbers))) if numbers else ():
        found.setdefault(number, []).append(commands.JobRef(run, created_ms))
    return found


def _due_ms(it: Scheduler) -> int:
    return scheduler.due_ms(it) or 0


def _of(values: list[str] | list[int]) -> list[Row]:
    return [(value,) for value in values]
