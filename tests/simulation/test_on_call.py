"""Runs the first histories of a person on call, and checks that they find planted faults."""

from collections import Counter

import pytest

from tests.simulation.on_call import history, planted, sequences
from tests.simulation.on_call.judge import Excuse
from tests.simulation.on_call.scenario import DAY, Incident, Scenario, generate
from tests.support import databases
from tests.support.effects import Cause, Fault

FIRST_SEEDS = range(15)


async def play(scenario, database="memory"):
    """Return a history, which must have no violation."""
    played = await history.run(scenario, database)
    violations = played.violations()
    assert not violations, "\n".join([*map(str, violations), *played.effects.trace])
    return played


async def run(seeds, database="memory"):
    """Return the counts of the commands that went ahead, and of the causes that were excuses."""
    counts = Counter()
    for seed in seeds:
        try:
            played = await play(generate(seed), database)
        except AssertionError as error:
            arguments = f"--first {seed} --seeds 1 --explain"
            error.add_note(f"Run `python -m tests.simulation.on_call {arguments}` to shrink it.")
            raise
        counts += played.effects.judge()[1] + played.person.counts
    return counts


async def faults_of(scenario):
    played = await history.run(scenario)
    return {violation.fault for violation in played.violations()}


@pytest.mark.parametrize(
    "seeds", [FIRST_SEEDS, pytest.param(range(15, 30), marks=pytest.mark.thorough)], ids=["0", "15"]
)
async def test_no_work_is_repeated_or_dropped_without_a_cause(seeds):
    counts = await run(seeds)
    # A person who always backed off would never repeat anything.
    commands = {"repair", "retry_by_id", "retry_by_filter", "backfill", "trigger"}
    assert counts.keys() >= {*commands, Cause.ATTEMPT, Cause.PERSON, Cause.POLICY}


@pytest.mark.parametrize("number", range(sequences.count(1)))
async def test_each_single_action_repeats_and_drops_nothing(number):
    await play(sequences.numbered(number))


def test_sequences_are_numbered_without_duplicates():
    scenarios = {repr(sequences.numbered(number)) for number in range(sequences.count(2))}
    assert len(scenarios) == 4 * (9 + 10 * 9 + 1)


async def test_histories_pass_on_a_persistent_database():
    assert await run(range(30, 32), databases.SELECTED[-1])


@pytest.mark.parametrize(
    ("plant", "seed", "expected"),
    [
        (planted.skip_second_tick, 0, Fault.MISSING),
        (planted.skip_default_catch_up, 3, Fault.MISSING),
        (planted.ignore_manual_runs, 5, Fault.REPEATED),
    ],
)
async def test_first_seeds_find_a_planted_fault(monkeypatch, plant, seed, expected):
    assert seed in FIRST_SEEDS
    plant(monkeypatch)
    assert expected in await faults_of(generate(seed))


def daily(*incidents, kind="plain", **options):
    return Scenario(0, DAY, 3, kind, options, incidents)


_FAILURE = Incident(0.5, "dependency", length=1, place="all")
_NO_WORKERS = Incident(1, "workers", length=1.2)
_DOWNTIME = Incident(1, "broker", length=1.2)
_FALSE_EXCUSES = {
    Excuse.OVERLAP: (planted.skip_second_tick, daily(policy="Forbid")),
    Excuse.DOWNTIME: (planted.skip_default_catch_up, daily(_DOWNTIME)),
    Excuse.DEADLINE: (
        planted.shorten_starting_deadline,
        daily(Incident(1.1, "broker", length=0.05), deadline=0.1),
    ),
    Excuse.REPLACEMENT: (planted.replace_under_forbid, daily(_NO_WORKERS, policy="Forbid")),
    Excuse.FAILURE: (planted.fail_first_saved_step, daily(kind="durable")),
    Excuse.SUSPENSION: (
        planted.suspend_at_first_edit,
        daily(Incident(0.5, "edit_data"), Incident(1.5, "edit_data")),
    ),
    Excuse.EDIT: (planted.take_every_queue_for_old, daily(_NO_WORKERS, policy="Forbid")),
    Excuse.OTHER_RUN: (
        planted.invent_manual_run,
        daily(_DOWNTIME, policy="Forbid", catch_up="All"),
    ),
    Excuse.CANCELLATION: (
        planted.cancel_started_run_with_its_repair,
        daily(
            _FAILURE,
            Incident(2.05, "repair"),
            Incident(2.1, "cancel_repair"),
            policy="Forbid",
            run_length=0.64,
        ),
    ),
}


@pytest.mark.parametrize("excuse", Excuse, ids=lambda excuse: excuse.name.lower())
async def test_excuse_without_evidence_is_refused(monkeypatch, excuse):
    plant, scenario = _FALSE_EXCUSES[excuse]
    (await history.run(scenario)).effects.check()
    plant(monkeypatch)
    assert await faults_of(scenario) == {Fault.MISSING}


_RETRY_AFTER_BACKFILL = daily(_FAILURE, Incident(1.6, "backfill"), Incident(1.7, "retry_by_filter"))
_LATE_REDRIVE = daily(
    _FAILURE,
    Incident(0.6, "order"),
    Incident(1.6, "retry_by_filter"),
    Incident(4, "redrive_by_filter"),
    letters=True,
)
_TRIGGER_AFTER_SUCCESS = daily(Incident(1.5, "trigger"))
_CANCELLED_BUT_DONE = daily(Incident(1.2, "cancel"), uninterruptible=True, run_length=0.64)
_PLAIN_OUTAGE = Scenario(0, DAY, 3, "plain", {}, (_FAILURE,), is_plain_outage=True)


@pytest.mark.parametrize(
    ("plant", "scenario", "expected"),
    [
        (planted.retry_completed_ticks, _RETRY_AFTER_BACKFILL, {Fault.REPEATED}),
        (planted.keep_letters_of_retried_jobs, _LATE_REDRIVE, {Fault.REPEATED}),
        (
            planted.warn_only_after_trigger,
            _TRIGGER_AFTER_SUCCESS,
            {Fault.REPEATED, Fault.LATE_WARNING},
        ),
        (planted.warn_about_something_else, _CANCELLED_BUT_DONE, {Fault.REPEATED}),
        (planted.always_warn, _PLAIN_OUTAGE, {Fault.FALSE_ALARM}),
    ],
)
async def test_repeat_needs_an_earlier_warning_and_an_outage_needs_none(
    monkeypatch, plant, scenario, expected
):
    (await history.run(scenario)).effects.check()
    plant(monkeypatch)
    assert await faults_of(scenario) == expected
