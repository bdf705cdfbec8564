"""Records what the handlers did, and checks plain statements about it.

The statements have no exceptions. If a rule lets work repeat on purpose, as `--from-start` does,
`scenario` does not generate that history, and a conformance test covers the rule instead.
"""

import enum
from collections import Counter
from contextlib import contextmanager


class Statement(enum.Enum):
    ONCE = "no step of a period completes twice"
    COMPLETE = "every period is complete after the last repair"
    CONTINUES = "the schedule keeps running after the last repair"
    NO_OVERLAP = "no two runs overlap under Forbid"
    TRUE_HISTORY = "the history shows a period as completed only if it is"
    OWN_INPUTS = "a step gets the results of its own period"


class Ledger:
    """The effects of one history.

    Attributes:
        steps: The steps that make up a period's work.
        broken: The first breach of each statement.
        trace: Everything that happened, as lines of text.
    """

    def __init__(self, scenario, now):
        self.steps = scenario.steps
        self.broken = {}
        self.trace = []
        self._forbids_overlap = scenario.forbids_overlap
        self._now = now
        self._completions = Counter()
        self._running_steps = Counter()

    def note(self, text):
        indented = text.rstrip().replace("\n", "\n          | ")
        self.trace.append(f"{self._now():9.3f} {indented}")

    def check(self, statement, holds, detail):
        if not holds and statement not in self.broken:
            self.note(f"BROKEN: {statement.value}: {detail}")
            self.broken[statement] = detail

    @contextmanager
    def running(self, period):
        """Record that a handler works on a period for the duration of the block."""
        if self._forbids_overlap:
            others = sorted(set(+self._running_steps) - {period})
            self.check(Statement.NO_OVERLAP, not others, f"{period} started beside {others}")
        self._running_steps[period] += 1
        try:
            yield
        finally:
            self._running_steps[period] -= 1

    def complete(self, period, step, by):
        self.note(f"{by} completed step {step} of period {period}")
        self._completions[period, step] += 1
        is_first = self._completions[period, step] == 1
        self.check(Statement.ONCE, is_first, f"step {step} of period {period}")

    def missing_steps(self, period):
        return [step for step in self.steps if not self._completions[period, step]]

    def is_done(self, period):
        return not self.missing_steps(period)

    def is_untouched(self, period):
        return not any(done_period == period for done_period, _ in self._completions)
