"""Faults that a test plants in the product, to show that the check of effects can fail.

Each function takes pytest's `monkeypatch`. Most make the product state a cause that is not true.
"""

from msgspec.structs import replace

from anvilmq import Job
from anvilmq.tooling import repairing
from anvilmq_broker.domain.messages.schedulers import TriggeredScheduler
from anvilmq_broker.domain.messages.tick_history import Cause
from anvilmq_broker.domain.schedules import decision, facts, scheduler
from anvilmq_broker.domain.schedules.decision import Decision, Verb
from anvilmq_broker.domain.state import CatchUp
from anvilmq_broker.store.handlers.common import manual_runs
from anvilmq_broker.store.handlers.managing import retried_ticks
from anvilmq_broker.store.handlers.schedulers import triggers
from anvilmq_broker.store.rows import letter_rows, open_runs


def _do_nothing(*_):
    return None


def skip_second_tick(monkeypatch):
    decide = decision.decide

    def blame_overlap(definition, now_ms, tick, open_runs, request):
        is_second = definition.run_count == 1 and definition.skipped_count == 0
        if is_second and request.route is decision.Route.REGULAR:
            return Decision(Verb.SKIP, decision.OVERLAP, Cause.OVERLAP)
        return decide(definition, now_ms, tick, open_runs, request)

    monkeypatch.setattr(decision, "decide", blame_overlap)


def skip_default_catch_up(monkeypatch):
    catch_up = scheduler._catch_up

    def miss_latest(definition, *arguments):
        if definition.spec.catch_up == CatchUp.LATEST:
            definition = replace(definition, spec=replace(definition.spec, catch_up=CatchUp.NONE))
        return catch_up(definition, *arguments)

    monkeypatch.setattr(scheduler, "_catch_up", miss_latest)


def ignore_manual_runs(monkeypatch):
    monkeypatch.setattr(manual_runs.Plan, "record", _do_nothing)


def shorten_starting_deadline(monkeypatch):
    plan = scheduler._plan

    def plan_impatiently(definition, *arguments):
        spec = replace(definition.spec, starting_deadline_ms=1_000)
        planned = plan(replace(definition, spec=spec), *arguments)
        return replace(planned, after=replace(planned.after, spec=definition.spec))

    monkeypatch.setattr(scheduler, "_plan", plan_impatiently)


def replace_under_forbid(monkeypatch):
    monkeypatch.setattr(decision, "_may_replace", lambda *_: True)


def fail_first_saved_step(monkeypatch):
    step = Job.step
    errors = [ConnectionError("the dependency is down")]

    async def fail_once(job, *arguments):
        if errors:
            raise errors.pop()
        return await step(job, *arguments)

    monkeypatch.setattr(Job, "step", fail_once)


def suspend_at_first_edit(monkeypatch):
    edited = scheduler.edited

    def suspend(definition, spec, suspended, now_ms):
        is_first = definition.updated_ms == definition.created_ms
        return edited(definition, spec, suspended or is_first, now_ms)

    monkeypatch.setattr(scheduler, "edited", suspend)


def take_every_queue_for_old(monkeypatch):
    monkeypatch.setattr(open_runs, "_is_stranded", lambda _job: True)


def invent_manual_run(monkeypatch):
    finding = facts.Finding(facts.Kind.SAME_DONE, "manual run 1 has done its work")
    monkeypatch.setattr(facts, "of_manual_runs", lambda _runs: [finding])


def cancel_started_run_with_its_repair(monkeypatch):
    to_run = open_runs.OpenRuns._to_run

    def as_unstarted(*arguments):
        return to_run(*arguments)._replace(has_started=False)

    monkeypatch.setattr(open_runs.OpenRuns, "_to_run", as_unstarted)


def retry_completed_ticks(monkeypatch):
    monkeypatch.setattr(retried_ticks, "_decide", lambda *_: Decision(Verb.START))


def keep_letters_of_retried_jobs(monkeypatch):
    monkeypatch.setattr(letter_rows, "mark_retried", _do_nothing)


def warn_only_after_trigger(monkeypatch):
    def respond(run, *, warnings=(), **fields):
        return TriggeredScheduler(run, warnings=warnings if run else (), **fields)

    monkeypatch.setattr(triggers, "TriggeredScheduler", respond)


def warn_about_something_else(monkeypatch):
    describe_action = repairing.describe_action

    def describe(planned):
        action, has_note, _ = describe_action(planned).partition(" (")
        return f"{action} (someone may have cancelled it on purpose)" if has_note else action

    monkeypatch.setattr(repairing, "describe_action", describe)


def always_warn(monkeypatch):
    describe_action = repairing.describe_action

    def describe(planned):
        return f"{describe_action(planned)} (check it first)"

    monkeypatch.setattr(repairing, "describe_action", describe)
