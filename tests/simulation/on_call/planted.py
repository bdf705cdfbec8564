"""Faults that a test plants in the product, to show that each statement of the ledger can fail.

Each function takes pytest's `monkeypatch`.
"""

from anvilmq import Job
from anvilmq_broker.domain.schedules import decision
from anvilmq_broker.domain.schedules.decision import Decision, Verb
from anvilmq_broker.store.handlers.retries import retried_ticks
from anvilmq_broker.store.handlers.schedulers import next_ticks, repair_plans
from anvilmq_broker.store.handlers.ticks import manual_runs


def _do_nothing(*_arguments, **_options):
    return None


def ignore_started_runs_under_forbid(monkeypatch):
    blocks = decision._blocks

    def blocks_if_unstarted(definition, run):
        return blocks(definition, run) and not run.has_started

    monkeypatch.setattr(decision, "_blocks", blocks_if_unstarted)


def repair_out_of_turn(monkeypatch):
    monkeypatch.setattr(decision, "_by_turn", _do_nothing)


def repair_from_start(monkeypatch):
    start = repair_plans.TickPlan(repair_plans.Action.START)
    monkeypatch.setattr(repair_plans.Planner, "_by_run", lambda *_: start)


def retry_completed_ticks(monkeypatch):
    monkeypatch.setattr(retried_ticks, "_decide", lambda *_: Decision(Verb.START))


def ignore_manual_runs(monkeypatch):
    monkeypatch.setattr(manual_runs, "record_trigger", _do_nothing)


def leave_out_failed_ticks(monkeypatch):
    nothing = repair_plans.TickPlan(repair_plans.Action.NONE)
    monkeypatch.setattr(repair_plans.Planner, "_by_run", lambda *_: nothing)


def skip_ticks_after_a_repair(monkeypatch):
    decide = decision.decide

    def skip(definition, now_ms, tick, open_runs, request):
        if definition.repair is not None and request.route is decision.Route.REGULAR:
            return Decision(Verb.SKIP, decision.OVERLAP, decision.Cause.OVERLAP)
        return decide(definition, now_ms, tick, open_runs, request)

    monkeypatch.setattr(decision, "decide", skip)


def swallow_failures_of_saved_steps(monkeypatch):
    step = Job.step

    async def swallow(job, *arguments):
        try:
            return await step(job, *arguments)
        except ConnectionError:
            return None

    monkeypatch.setattr(Job, "step", swallow)


def lose_results_of_children(monkeypatch):
    async def no_children(*_):
        return {}

    monkeypatch.setattr(Job, "children", no_children)


def fire_recorded_dates_again(monkeypatch):
    monkeypatch.setattr(next_ticks, "pass_over_recorded_dates", lambda _history, after, *_: after)


def drop_late_dates(monkeypatch):
    monkeypatch.setattr(next_ticks, "find_late_tick", _do_nothing)
