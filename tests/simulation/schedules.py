"""Runs one seed about one scheduler, comparing its records with the ledger after each operation."""

import asyncio
import copy
import random
from dataclasses import dataclass, field

from anvilmq.rpc.proto_values import enum_name
from anvilmq_broker.domain.messages.storage import RestoreOrigin
from anvilmq_broker.store.store import SqlStore
from anvilmq_proto.v1.scheduler_service_pb2 import TickOutcome
from anvilmq_proto.v1.types_pb2 import REPAIR_STATE_COMPLETED, REPAIR_STATE_RUNNING
from tests.simulation import backups
from tests.simulation.ledger import ABSENT, UNKNOWN, Ledger
from tests.simulation.world import World
from tests.support import databases
from tests.support.clock import START_MS
from tests.support.rng import SeededRandom

OPERATIONS = 40
_NUMBER_IN_ID = 10
"""A job's ID has its creation time before this position, and its number from there."""
NAME = "nightly"
QUEUE = "a"
DEAD_LETTERS = "c"
STEPS = ("load", "publish")
ZONE = "America/Los_Angeles"
"""Midnight in this zone is at START_MS, so the ticks fall on two days."""
JOB = {"queue": QUEUE, "name": "job", "policy": {"max_attempts": 1, "lease_ms": 3_600_000}}
CAUGHT_UP = {"NONE": 0, "LATEST": 1, "ALL": 2}
"""The number of ticks that each catch-up policy runs after downtime."""
INCLUSIONS = ("missed", "skipped", "cancelled", "restored")
WEIGHTS = {
    "wait": 16,
    "finish": 26,
    "edit": 4,
    "overtake": 2,
    "suspend": 4,
    "go_down": 3,
    "jump_ahead": 1,
    "set_clock_back": 1,
    "pause_clock": 1,
    "backfill": 6,
    "trigger": 1,
    "retry": 4,
    "retry_by_filter": 2,
    "repeat": 3,
    "repair": 6,
    "cancel_repair": 1,
    "cancel": 4,
    "remove": 3,
    "recreate": 0.5,
    "back_up": 1,
    "restore": 1.5,
}


async def run(seed, database="memory", calls=None):
    """Raise AssertionError if the seed meets a fault. `calls` gets every operation and call."""
    with databases.temporary(database) as create_database:
        rng = SeededRandom()
        world = World(lambda: SqlStore(create_database(), rng=rng))
        world.history = [] if calls is None else calls
        # No operation happens at the very time of a tick, where either order would be right.
        world.clock.set_wall(START_MS - 5_750)
        await world.start()
        try:
            async with asyncio.timeout(300):
                await History(seed, world).run()
            world.check_health()
        finally:
            await world.engine.stop()


@dataclass
class Knowledge:
    """Everything that the simulated people know about the broker's data. A backup includes a copy.

    Attributes:
        runs: The ledger and the tick of each run, by its ID. A manual trigger has a ledger of its
            own.
        suspended_ms: The time after which a suspension's ticks have yet to be recorded, or None if
            there is none.
        marked: The ticks that the repair has yet to run. It is None if no repair is active.
        is_cancelled: Whether the latest repair was cancelled.
        is_behind: Whether a tick has had reason to wait since the last one that fired on time.
    """

    ledger: Ledger
    interval_ms: int = 0
    policy: str = ""
    catch_up: str = ""
    suspended_ms: int | None = None
    runs: dict[str, tuple[Ledger, int]] = field(default_factory=dict)
    marked: list[int] | None = None
    is_cancelled: bool = False
    is_behind: bool = False


class History:
    """An administrator, and a worker that takes every job at once."""

    def __init__(self, seed, world):
        self.world = world
        self.rng = random.Random(seed)
        self.is_flow = self.rng.random() < 0.4
        self.is_cron = self.rng.random() < 0.5
        self.known = Knowledge(self._new_ledger())
        self.attempts = {}
        self.must_fire = []
        self.latest_ms = 0
        self.backup = None

    async def run(self):
        if self.is_flow:
            steps = [
                {"name": STEPS[0], "job": JOB},
                {"name": STEPS[1], "job": JOB, "depends_on": [STEPS[0]]},
            ]
            await self.world.call(
                "UpsertFlowTemplate", template={"name": NAME, "root": {"graph": {"steps": steps}}}
            )
        else:
            await self.world.call(
                "UpdateQueue", queue=QUEUE, config={"dead_letter_queue": DEAD_LETTERS}
            )
        await self.edit()
        for name in self.rng.choices(list(WEIGHTS), list(WEIGHTS.values()), k=OPERATIONS):
            self.world.history.append((name, {"at_ms": self.now_ms}, ""))
            await getattr(self, name)()

    @property
    def now_ms(self):
        return self.world.clock.wall_ms()

    @property
    def ledger(self):
        return self.known.ledger

    # Time

    async def wait(self):
        await self._let_time_pass(self.rng.choice((1_000, 2_000)))

    async def go_down(self):
        await self.world.engine.stop()
        await self._skip_time(self.rng.choice((0, 2_000, 7_000)), self.world.start)

    async def jump_ahead(self):
        await self._skip_time(self.rng.choice((31_000, 58_000, 66_000)), self._wake_engine)

    async def set_clock_back(self):
        """Step far enough for the broker to follow, and often return to times that have records."""
        self.latest_ms = max(self.latest_ms, self.now_ms)
        self._allow_for_waiting_ticks(ABSENT)
        self.world.clock.set_wall(self.now_ms - 62_000)
        await self._wake_engine()
        await self._observe()
        if self.rng.random() < 0.6:
            await self._skip_time(self.rng.choice((52_000, 58_000)), self._wake_engine)

    async def pause_clock(self):
        """Step back a little, which stops the broker's time until the clock has caught up."""
        self.world.clock.set_wall(self.now_ms - 3_000)
        await self.world.advance(3_000)
        await self._observe()

    async def _let_time_pass(self, duration_ms):
        """Stop often enough for the worker to see each run before another replaces it."""
        until_ms = self.now_ms + duration_ms
        while self.now_ms < until_ms:
            is_taking_turns = self.known.marked is not None or self.known.is_behind
            step_ms = 500 if is_taking_turns else min(self.known.interval_ms, 2_000)
            step_ms = min(step_ms, until_ms - self.now_ms)
            ticks = self._active_ticks(step_ms)
            if ticks and not self.attempts and not self.ledger.waiting_ticks():
                self.known.is_behind = False
            await self.world.advance(step_ms)
            self._offer(ticks)
            if ticks or self.known.marked is not None or self.ledger.waiting_ticks():
                await self._observe()

    async def _skip_time(self, duration_ms, resume):
        ticks = self._active_ticks(duration_ms)
        self.world.clock.set_wall(self.now_ms + duration_ms)
        await resume()
        await self.world.engine.settle()
        missed_count = max(len(ticks) - CAUGHT_UP[self.known.catch_up], 0)
        if ticks and (self.known.policy, self.known.catch_up) == ("FORBID", "ALL"):
            self.known.is_behind = True
        self._drop(ticks[:missed_count], "missed")
        self._offer(ticks[missed_count:])
        await self._observe()

    async def _wake_engine(self):
        await self.world.call("GetServerInfo")
        await self.world.engine.settle()

    def _ticks(self, after_ms, until_ms):
        interval_ms = self.known.interval_ms
        return list(range((after_ms // interval_ms + 1) * interval_ms, until_ms + 1, interval_ms))

    def _active_ticks(self, duration_ms):
        is_suspended = self.known.suspended_ms is not None
        return [] if is_suspended else self._ticks(self.now_ms, self.now_ms + duration_ms)

    def _offer(self, ticks, *, may_skip=False):
        known = self.known
        may_wait = (known.marked is not None or known.is_behind) and known.policy != "ALLOW"
        if ticks:
            known.is_behind = may_wait
        for tick_ms in ticks:
            if self.ledger.offer(
                tick_ms, may_skip=may_skip or known.policy == "FORBID", may_wait=may_wait
            ):
                self.must_fire.append(tick_ms)

    def _drop(self, ticks, outcome):
        for tick_ms in ticks:
            # After the clock was set back, a range of another interval may already span this time.
            self.ledger.drop(tick_ms, outcome, is_certain=tick_ms > self.latest_ms)

    def _allow_for_waiting_ticks(self, outcome):
        for tick_ms in self.ledger.waiting_ticks():
            self.ledger.drop(tick_ms, outcome)

    # The definition

    async def edit(self):
        await self._upsert()
        await self._observe()

    async def overtake(self):
        """Edit the scheduler in the batch in which a tick would have fired."""
        ticks = self._active_ticks(1_000)
        self.world.clock.advance(1_000)
        await self._upsert()
        self._offer(ticks, may_skip=True)
        for tick_ms in ticks:
            if tick_ms <= self.latest_ms:
                self.ledger.drop(tick_ms, ABSENT, is_certain=False)
        await self._observe()

    async def suspend(self):
        is_suspended = self.known.suspended_ms is not None
        self._record_suspension()
        await self.world.call("SetSchedulerSuspended", name=NAME, suspended=not is_suspended)
        self.known.suspended_ms = None if is_suspended else self.now_ms
        await self._observe()

    async def recreate(self):
        """Create a scheduler with the same name. The runs of the deleted one continue."""
        await self.world.call("DeleteScheduler", name=NAME)
        self.known = Knowledge(self._new_ledger(), runs=self.known.runs)
        await self.edit()

    async def _upsert(self):
        known = self.known
        self._record_suspension()
        known.interval_ms = self.rng.choice((2_000, 3_000, 5_000))
        known.policy = self.rng.choice(("ALLOW", "FORBID", "REPLACE"))
        # A catch-up would replace its own runs before the worker could see them.
        known.catch_up = self.rng.choice(
            ("NONE", "LATEST") if known.policy == "REPLACE" else tuple(CAUGHT_UP)
        )
        cron = {"cron": f"*/{known.interval_ms // 1_000} * * * * *", "time_zone": ZONE}
        spec = {
            "schedule": cron if self.is_cron else {"every_ms": known.interval_ms},
            "concurrency_policy": f"CONCURRENCY_POLICY_{known.policy}",
            "catch_up": f"CATCH_UP_POLICY_{known.catch_up}",
            "max_catch_up_runs": CAUGHT_UP["ALL"],
            "description": str(self.rng.random()),
        }
        target = {"flow": {"template": NAME}} if self.is_flow else {"job": JOB}
        assert await self.world.call(
            "UpsertScheduler", scheduler={"name": NAME, "spec": spec | target}
        )

    def _record_suspension(self):
        if self.known.suspended_ms is not None:
            self._drop(self._ticks(self.known.suspended_ms, self.now_ms), "skipped")
            self.known.suspended_ms = self.now_ms

    def _new_ledger(self):
        return Ledger(ZONE if self.is_cron else "UTC")

    # Runs

    async def finish(self):
        if self.attempts:
            await self._settle(
                self.rng.choice(list(self.attempts)), self.rng.choice(("completed", "failed"))
            )
            await self._observe()

    async def backfill(self):
        tick_ms = (self.now_ms // 1_000 - self.rng.randrange(12)) * 1_000
        ended = [
            at_ms
            for at_ms, entry in self.ledger.entries.items()
            if entry.result and at_ms <= self.now_ms
        ]
        if ended and self.rng.random() < 0.4:
            tick_ms = self.rng.choice(sorted(ended))
        elif self.rng.random() < 0.8:
            tick_ms -= tick_ms % self.known.interval_ms
        response = await self.world.call("TriggerScheduler", name=NAME, tick_at_ms=tick_ms)
        await self._observe({response.flow_id or response.job_id: "backfill"})

    async def trigger(self):
        response = await self.world.call("TriggerScheduler", name=NAME)
        await self._observe({response.flow_id or response.job_id: "trigger"})

    async def retry(self):
        if runs := self._stored_runs("failed", "cancelled"):
            run_id = self.rng.choice(runs).id
            if self.is_flow:
                await self.world.call("RetryFlow", flow_id=run_id)
            else:
                await self.world.call("RetryJob", job_id=run_id)
            self._note_retry()
            await self._observe({run_id: "retry"})

    def _note_retry(self):
        """Under Forbid, the next tick waits for a retry."""
        if self.known.policy == "FORBID":
            self.known.is_behind = True

    async def retry_by_filter(self):
        failed = self._stored_runs("failed")
        current = [run for run in failed if self.known.runs[run.id][0] is self.ledger]
        entries = {run.id: self._entry_of(run.id) for run in current}
        waiting = {run_id for run_id, entry in entries.items() if entry.may_wait}
        busy = {
            run_id for run_id, entry in entries.items() if entry.open_runs or entry.has_manual_run
        }
        await self.world.call("RetryJobs", filter={"queue": QUEUE, "states": ["JOB_STATE_FAILED"]})
        if failed:
            self._note_retry()
        await self._observe({run.id: "retry" for run in self._stored_runs("failed", "cancelled")})
        for run in current:
            if run.id in busy:
                assert run.id not in self.attempts, f"a filter retried {run} beside another run"
            elif run.is_superseded:
                assert run.id not in self.attempts, (
                    f"a filter retried {run}, whose tick has completed since"
                )
            elif self._entry_of(run.id).result.id == run.id and run.id not in waiting:
                assert run.id in self.attempts, f"a filter did not retry {run}"

    async def repeat(self):
        """Run a flow again, or redrive a job. A new run belongs to the same tick."""
        runs = [
            run
            for run in self._runs()
            if self.known.runs[run.id][0] is self.ledger and run.outcome == "failed"
        ]
        if not runs:
            return
        run = self.rng.choice(runs)
        if not self.is_flow:
            letters = (
                await self.world.call(
                    "ListJobs", filter={"queue": DEAD_LETTERS}, view="JOB_VIEW_FULL"
                )
            ).jobs
            for letter in [one for one in letters if run.id in one.headers.values()][:1]:
                response = await self.world.call("RedriveJob", job_id=letter.job_id)
                if response.job_id == run.id:
                    self._note_retry()  # The original job was retained, so it was retried.
                await self._observe({response.job_id: "retry"})
        elif not run.is_removed:
            _, tick_ms = self.known.runs[run.id]
            time = {"run_time_ms": tick_ms, "time_zone": ZONE if self.is_cron else ""}
            response = await self.world.call(
                "RunFlowTemplate", template=NAME, repeats_flow_id=run.id, **time
            )
            await self._observe({response.flow_id: "retry"})

    async def cancel(self):
        if self.attempts:
            run_id = self.rng.choice(list(self.attempts))
            if self.is_flow:
                await self.world.call("CancelFlow", flow_id=run_id)
            else:
                await self.world.call("CancelJob", job_id=run_id)
            await self._stop_interrupted()
            await self._observe()

    async def remove(self):
        if runs := self._stored_runs(None, "completed", "failed", "cancelled"):
            run = self.rng.choice(runs)
            assert await self.world.call("DeleteJob", job_id=run.id, force=True)
            run.is_removed = True
            if self.attempts.pop(run.id, None):
                self._end(run.id, "cancelled", "")
            await self._observe()

    def _entry_of(self, run_id):
        ledger, tick_ms = self.known.runs[run_id]
        return ledger.entries[tick_ms]

    def _runs(self):
        return [self._entry_of(run_id).runs[run_id] for run_id in self.known.runs]

    def _stored_runs(self, *outcomes):
        return [run for run in self._runs() if run.outcome in outcomes and not run.is_removed]

    # Repairs and restores

    async def repair(self):
        include = [name for name in INCLUSIONS if self.rng.random() < 0.7]
        from_start = self.rng.random() < 0.3
        from_ms = self.now_ms - self.rng.choice((6_000, 15_000))
        selected = [
            tick_ms
            for tick_ms, entry in sorted(self.ledger.entries.items())
            if from_ms <= tick_ms <= self.now_ms
            and self._is_selected(entry, include, from_start=from_start)
        ]
        response = await self.world.call(
            "RepairScheduler",
            name=NAME,
            from_at_ms=from_ms,
            include=[f"REPAIR_INCLUSION_{name.upper()}" for name in include],
            from_start=from_start,
            keep_going=self.rng.random() < 0.7,
        )
        if self.known.marked is not None and not self.known.is_cancelled:
            assert response is None or response.existing, "a second repair started"
            return
        assert response.selected_count == len(selected), (
            f"the ledger selects {selected}, but the plan is {response}"
        )
        if selected:
            self.known.marked = selected
            self.known.is_cancelled = False
        await self.world.engine.settle()
        await self._observe()

    def _is_selected(self, entry, include, *, from_start):
        if entry.may_wait or (entry.is_restored and "restored" not in include):
            return False
        if entry.has_manual_run:
            return False
        (outcome,) = entry.outcomes
        if (
            self.is_flow
            and entry.result
            and entry.runs[entry.result.id].is_removed
            and not from_start
        ):
            return False
        return outcome in ("failed", *include)

    async def cancel_repair(self):
        await self.world.call("CancelRepair", name=NAME)
        if self.known.marked is not None:
            self.known.marked = []
            self.known.is_cancelled = True
        await self._observe()

    async def back_up(self):
        await self.world.engine.settle()
        rows = backups.dump(self.world.store.database)
        self.backup = (self.now_ms, copy.deepcopy(self.known), self.world.definitions(), rows)

    async def restore(self):
        if self.backup is None:
            await self.back_up()
            return
        backup_ms, self.known, definitions, rows = self.backup
        self.backup = None
        # The broker's time would stand still until the clock had caught up with the backup.
        self.world.clock.set_wall(max(self.now_ms, backup_ms))
        origin = RestoreOrigin(backup="backup", backup_at_ms=backup_ms, restored_at_ms=self.now_ms)
        await self.world.restore(
            lambda database: backups.load(database, rows), definitions, hold=False, origin=origin
        )
        if self.known.suspended_ms is not None:
            self._drop(self._ticks(self.known.suspended_ms, backup_ms), "skipped")
        self.ledger.restore()
        # Even a suspended scheduler may have been resumed after the backup.
        self._drop(self._ticks(backup_ms, self.now_ms), UNKNOWN)
        self.attempts = {}
        if self.known.marked is not None:
            self.known.is_behind = True  # The repair stops, but its run still holds the next tick.
        self.known.marked = None
        if self.known.suspended_ms is not None:
            self.known.suspended_ms = max(self.known.suspended_ms, self.now_ms)
        await self._observe()

    # The worker

    async def _observe(self, requested=None):
        """Let the worker catch up, and compare. `requested` has the source of each run that a
        person has started.
        """
        world = self.world
        await world.engine.settle()
        if self.known.policy == "REPLACE" and self.attempts:
            await self._stop_interrupted()
        # A restarted gateway would repeat its seeded claim IDs, and so return earlier leases.
        claim = {"claim_id": f"claim-{len(world.history)}", "queues": [QUEUE], "max_jobs": 100}
        claimed = await world.call("ClaimJobs", worker={"worker_id": "worker"}, **claim)
        repair = None
        if self.known.marked is not None:
            repair = (await world.call("GetScheduler", name=NAME)).scheduler.health.repair
        for delivery in claimed.deliveries:
            self._receive(delivery, requested or {}, repair)
        while self.must_fire:
            tick_ms = self.must_fire.pop()
            assert self.ledger.entries[tick_ms].has_fired, f"the schedule did not fire {tick_ms}"
        if repair is not None and repair.state != REPAIR_STATE_RUNNING and not repair.run_id:
            if repair.state == REPAIR_STATE_COMPLETED:
                assert repair.completed_count + repair.passed_count == repair.tick_count, repair
            self.known.marked = None
        page = await world.call("ListTicks", name=NAME, page_size=1_000, day_count=400)
        self.ledger.check(page)
        self._check_manual_runs(page.manual_runs)

    def _check_manual_runs(self, manual_runs):
        """Compare their outcomes with the worker's, and note the ticks that the history names."""
        covered = set()
        for shown in manual_runs:
            outcome = self._entry_of(shown.run_id).runs[shown.run_id].outcome or "unfinished"
            assert enum_name(TickOutcome, shown.outcome) == outcome, f"{shown} is {outcome}"
            assert shown.possible_tick_at_ms <= shown.at_ms, f"{shown} precedes its tick"
            covered.add(shown.possible_tick_at_ms)
        for tick_ms, entry in self.ledger.entries.items():
            entry.has_manual_run = tick_ms in covered

    def _receive(self, delivery, requested, repair):
        run_id, tick_ms = delivery.flow_id or delivery.job_id, delivery.tick_at_ms
        self.attempts[run_id] = delivery
        if run_id in self.known.runs and self._entry_of(run_id).runs[run_id].outcome is None:
            return  # It is the run's next step, or an attempt that a restore has ended.
        source = requested.get(run_id) or (
            "repair" if repair and run_id == repair.run_id else "schedule"
        )
        if source == "repair":
            self._check_turn(tick_ms)
        ledger, _ = self.known.runs.setdefault(
            run_id, (self._new_ledger() if source == "trigger" else self.ledger, tick_ms)
        )
        ledger.start(tick_ms, run_id, source)

    def _check_turn(self, tick_ms):
        """Check that a repair may start this tick now."""
        known = self.known
        assert tick_ms in known.marked, (
            f"the repair ran {tick_ms} out of turn, with {known.marked} left"
        )
        known.marked = known.marked[known.marked.index(tick_ms) + 1 :]
        entry = self.ledger.entries[tick_ms]
        assert not entry.outcomes & {"completed", "unfinished"}, (
            f"the repair ran {tick_ms} again: {entry}"
        )
        others = [run for entry in self.ledger.entries.values() for run in entry.open_runs]
        assert known.policy == "ALLOW" or not others, f"the repair of {tick_ms} overlaps {others}"

    async def _stop_interrupted(self):
        leases = [
            {"job_id": one.job_id, "lease_token": one.lease_token} for one in self.attempts.values()
        ]
        interrupted = {
            one.job_id for one in (await self.world.call("RenewLeases", leases=leases)).interrupts
        }
        # Flows that are replaced together have already ended, in the order of their job numbers.
        by_number = sorted(self.attempts.items(), key=lambda item: item[0][_NUMBER_IN_ID:])
        for run_id, delivery in by_number:
            if delivery.job_id in interrupted:
                await self._settle(run_id, "cancelled")

    async def _settle(self, run_id, outcome):
        delivery = self.attempts.pop(run_id)
        settlement = {
            "job_id": delivery.job_id,
            "lease_token": delivery.lease_token,
            "outcome": "SETTLE_OUTCOME_COMPLETE"
            if outcome == "completed"
            else "SETTLE_OUTCOME_FAIL",
        }
        await self.world.call("SettleJobs", settlements=[settlement])
        if outcome != "completed" or delivery.node_key != STEPS[0]:
            self._end(run_id, outcome, delivery.node_key)

    def _end(self, run_id, outcome, step):
        ledger, tick_ms = self.known.runs[run_id]
        ledger.end(tick_ms, run_id, outcome, step)
