"""Checks three statements against what the worker saw. It knows none of the numbered rules.

- early: No run is created before its inputs are done.
- repeated: No date is done twice.
- lost: Every date is done in the end.
"""

from collections import Counter
from datetime import date

from tests.simulation.dependencies.diamond import AFTER, FIRST_LOAD_MS, LOAD_INTERVAL_MS


def violations(diamond):
    """Yield the name of each broken statement, with the work that it concerns."""
    broker = diamond.broker
    for run, done_count in broker.started:
        earlier = [one for one, at_ms in broker.done[:done_count] if at_ms <= run.created_ms]
        missing = set(_inputs_of(diamond, run)) - {_work_of(diamond, one) for one in earlier}
        if missing:
            yield "early", _work_of(diamond, run), sorted(missing)
    for work, count in Counter(_work_of(diamond, run) for run, _ in broker.done).items():
        if count > 1:
            yield "repeated", work
    done = {(run.name, run.tick_date) for run, _ in broker.done}
    for day in range(1, diamond.last_date.day + 1):
        for name in AFTER:
            if (work := (name, date(2040, 4, day).isoformat())) not in done:
                yield "lost", work


def _work_of(diamond, run):
    if diamond.is_frequent and run.name == "load":
        return run.name, run.tick_at_ms
    return run.name, run.tick_date


def _inputs_of(diamond, run):
    for name in AFTER[run.name]:
        if diamond.is_frequent and name == "load":
            # A run needs the whole period that it is given.
            times = range(FIRST_LOAD_MS, run.tick_at_ms + 1, LOAD_INTERVAL_MS)
            yield from ((name, at_ms) for at_ms in times if at_ms > run.previous_tick_ms)
        else:
            yield name, run.tick_date
