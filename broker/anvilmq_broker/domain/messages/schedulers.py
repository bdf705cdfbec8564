"""Every command, query and notice of the broker, with its answer; the same over a socket, in a test's log, in the model.

Commands are batch-first, atomic, fail alone, and are safe to repeat by what they carry: a receipt, a producer's
seq, a lease token, a claim id. A refusal is the value `errors.Rejection`. Instants are Unix ms, durations ms, both
below 2^53. A job is named by (number, created_ms); text ids exist only at the gateway. The file is long because
the whole vocabulary of the broker stands in this one place.

Structs are arrays on the wire: fields are only added at the end, and the link refuses a peer of another build.
"""

from __future__ import annotations

import msgspec

from anvilmq_broker.domain.messages.adding import NewJob
from anvilmq_broker.domain.messages.common import JobRef, Value
from anvilmq_broker.domain.messages.owners import (
    Owner,
)


class FlowTarget(Value, frozen=True):
    """The template that a tick runs. parameters_json: a JSON object, "" = {}; may hold `$(run.…)`."""

    template: str
    parameters_json: str = ""


class SchedulerSpec(Value, frozen=True):
    """A recurring definition, already checked alone. Either cron (with time_zone) or every_ms (with offset_ms).

    job: None when a flow template is the target. policies: state.Concurrency, state.CatchUp.
    starting_deadline_ms, limit, start_at_ms, end_at_ms: 0 = none. suspended: None leaves the stored value.
    """

    cron: str = ""
    every_ms: int = 0
    offset_ms: int = 0
    time_zone: str = ""
    start_at_ms: int = 0
    end_at_ms: int = 0
    limit: int = 0
    jitter_ms: int = 0
    job: NewJob | None = None
    concurrency_policy: int = 1
    catch_up: int = 1
    max_catch_up_runs: int = 100
    starting_deadline_ms: int = 0
    suspended: bool | None = None
    description: str = ""
    flow: FlowTarget | None = None


class SchedulerRecord(Value, frozen=True):
    """A definition as readers see it; 0 and "" where there is none. last_state: of the last run, 0 when it is gone.

    last_is_flow: last_run is the root of a flow.
    """

    name: str
    spec: SchedulerSpec
    owner: Owner | None
    uid: str
    content_hash: str
    next_tick_at_ms: int
    last_tick_at_ms: int
    last_run: JobRef | None
    last_state: int
    run_count: int
    skipped_count: int
    missed_count: int
    problem_reason: str
    problem_message: str
    created_at_ms: int
    updated_at_ms: int
    last_is_flow: bool = False


class UpsertScheduler(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Make or change a definition, idempotent by content [6.7]. Answer: UpsertedScheduler.

    Rejection: OWNED_BY_CRD (owned, and no owner sent), NAME_CONFLICT (an owner, of a definition that is not its own).
    adopt: an owner takes over one that has none. dry_run: check and answer as if done.
    """

    name: str
    spec: SchedulerSpec
    owner: Owner | None = None
    dry_run: bool = False
    adopt: bool = False


class UpsertedScheduler(msgspec.Struct, frozen=True, array_like=True, tag=110):
    """outcome: 1 created, 2 updated, 3 unchanged, 4 stale generation (ignored; the stored definition is answered)."""

    scheduler: SchedulerRecord
    outcome: int


class DeleteScheduler(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Its jobs go on. An owned one needs its owner; another uid than the stored one deletes nothing.

    Answer: DeletedScheduler, or Rejection SCHEDULER_NOT_FOUND unless allow_missing.
    """

    name: str
    owner: Owner | None = None
    allow_missing: bool = False


class DeletedScheduler(msgspec.Struct, frozen=True, array_like=True, tag=111):
    """Whether a definition was deleted."""

    deleted: bool


class SuspendScheduler(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Suspend or resume; suspended time is never caught up [6.5]. Already so: nothing is written.

    Answer: SchedulerFound, with the definition after the commit, or Rejection SCHEDULER_NOT_FOUND, OWNED_BY_CRD.
    """

    name: str
    suspended: bool


class TriggerScheduler(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """One run now, whatever suspended, limit and policy say; run_key: the same key within 24 h, the same run.

    Answer: TriggeredScheduler, or Rejection SCHEDULER_NOT_FOUND, or what refuses an add, such as QUEUE_FULL.
    """

    name: str
    run_key: str = ""


class TriggeredScheduler(msgspec.Struct, frozen=True, array_like=True, tag=112):
    """The run; existing: made by an earlier call with the same key. is_flow: it is the root of a flow."""

    run: JobRef
    existing: bool = False
    is_flow: bool = False


class FireDue(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """From the engine's timers: fire the due ticks of these definitions (uids) [6.2]. Answer: Done.

    serving_since_ms: ticks due before it fell into downtime. A definition that is gone or not due changes nothing.
    """

    uids: list[str]
    serving_since_ms: int


class ReanchorSchedulers(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """After a long step back of the clock: count the next tick of up to `limit` definitions, after uid `after`, from now
    where it lies later than it should [6.4]. Answer: Reanchored."""

    after: str = ""
    limit: int = 500


class Reanchored(msgspec.Struct, frozen=True, array_like=True, tag=113):
    """next: `after` of the next call, "" at the end."""

    next: str = ""


class SchedulerFound(msgspec.Struct, frozen=True, array_like=True, tag=158):
    """The definition; also the outcome of SuspendScheduler."""

    scheduler: SchedulerRecord


class GetScheduler(msgspec.Struct, frozen=True, array_like=True, tag=58):
    """Answer: SchedulerFound or Rejection SCHEDULER_NOT_FOUND. suspended in the record's spec is the stored value, not None;
    last_state is the reported one (a due delayed run is waiting)."""

    name: str


class ListSchedulers(msgspec.Struct, frozen=True, array_like=True, tag=59):
    """One keyset page of definitions by name, in order of code points, after name `after`. Answer: SchedulerPage.

    The filters are joined by AND, empty ones match all. name_prefix: compared byte for byte, `_` and `%` are letters of
    it. queue: of the job template, exact. flow_template: name of the target template, exact; a definition with a job
    never matches. allowed: queue patterns of the token for the queue of the job template (reach.allowed), None = all.
    The page ends after `limit` (1..1000) definitions, after 10 000 looked at, or before the first whose job data would
    take the page above 3 MiB (one definition always fits), whichever comes first; it may so be empty with a `next`.
    """

    name_prefix: str = ""
    queue: str = ""
    flow_template: str = ""
    limit: int = 100
    after: str = ""
    allowed: list[str] | None = None


class SchedulerPage(msgspec.Struct, frozen=True, array_like=True, tag=159):
    """Records as GetScheduler answers them. next: `after` of the next page, the last name looked at; "" at the end."""

    schedulers: list[SchedulerRecord]
    next: str = ""
