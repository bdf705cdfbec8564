"""Checks the promise that finished work stays finished, and that due work gets done.

The check knows the effects of the handlers, the events that a test injected, and what the product
told the user. It knows none of the numbered rules, so it can find a fault in one of them. An
excuse needs an event that the test injected or saw. The cause that the product states is not one.

    effects = Effects(clock)
    effects.expect("invoice 7")
    effects.record("invoice 7", by=job.id)  # As the handler returns.
    kill = effects.inject("kill worker 2", Cause.ATTEMPT)
    effects.excuse_repeat("invoice 7", kill, shown=attempt.error.message)
    effects.check()
"""

import enum
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable
from dataclasses import dataclass


class Cause(enum.Enum):
    """The only causes for which work may be repeated or dropped."""

    ATTEMPT = "an attempt ended without a known success"
    PERSON = "a person asked for it"
    POLICY = "a policy required it"
    RESTORE = "stored data went back in time"
    KUBERNETES = "Kubernetes started or removed a pod"


class Fault(enum.Enum):
    """The ways in which the promise can be broken."""

    REPEATED = "finished work was repeated"
    MISSING = "due work was not done"
    SHOWN_AS_DONE = "undone work was shown as done"
    WRONG_INPUTS = "work was done with the wrong inputs"
    SUSPENDED = "suspended work was done"
    UNRECORDED = "due work has no record"
    STOPPED = "work did not continue"
    FALSE_ALARM = "a plain recovery got a warning"


@dataclass(frozen=True)
class Event:
    """An action of the test. One without a cause, such as a planned restart, excuses nothing."""

    name: str
    cause: Cause | None
    at: float


@dataclass(frozen=True)
class Violation:
    """A breach of the promise. Only a repeat has a time."""

    fault: Fault
    key: Hashable
    detail: str
    at: float | None = None

    def __str__(self):
        return f"{self.fault.value}: {self.key}: {self.detail}"


@dataclass(frozen=True)
class _Repeat:
    at: float
    detail: str


class Effects:
    """The effects of one history, each under a business key such as a day, a step and an item.

    Attributes:
        trace: Everything that happened, as lines of text.
    """

    def __init__(self, now: Callable[[], float] = lambda: 0.0):
        self.trace: list[str] = []
        self._now = now
        self._due: dict[Hashable, object] = {}
        self._authors: dict[Hashable, list[str]] = defaultdict(list)
        self._repeats: dict[Hashable, list[_Repeat]] = defaultdict(list)
        self._repeat_excuses: dict[Hashable, list[Event]] = defaultdict(list)
        self._loss_excuses: dict[Hashable, Event] = {}
        self._reported: list[Violation] = []

    def note(self, text: str) -> None:
        """Add text to the trace."""
        indented = text.rstrip().replace("\n", "\n          | ")
        self.trace.append(f"{self._now():9.3f} {indented}")

    def inject(self, name: str, cause: Cause | None = None, *, at: float | None = None) -> Event:
        """Record a fault, a person's request or the choice of a policy, as it begins."""
        self.note(name)
        return Event(name, cause, self._now() if at is None else at)

    def expect(self, key: Hashable, inputs: object = None) -> None:
        """Record that work is accepted or due. Its effect must have `inputs`, if they are given."""
        self._due[key] = inputs

    def record(
        self, key: Hashable, *, by: str = "", inputs: object = None, at: float | None = None
    ) -> None:
        """Record an effect as its handler returns. Do not record clean-up, which may repeat."""
        self.note(f"effect {key} by {by}")
        expected = self._due.get(key)
        if expected is not None and inputs != expected:
            self.report(Fault.WRONG_INPUTS, key, f"{by} got {inputs!r} instead of {expected!r}")
        authors = self._authors[key]
        if authors:
            moment = self._now() if at is None else at
            self._repeats[key].append(_Repeat(moment, f"by {by}, after {authors[-1]}"))
        authors.append(by)

    def is_done(self, key: Hashable) -> bool:
        return bool(self._authors.get(key))

    def excuse_repeat(self, key: Hashable, event: Event, *, shown: str) -> None:
        """Allow one repeat that does not precede `event`. `shown` is what the user was told."""
        if self._is_excuse(event, shown):
            self._repeat_excuses[key].append(event)

    def excuse_loss(self, key: Hashable, event: Event, *, shown: str) -> None:
        """Allow due work to stay undone. `shown` is what the user was told."""
        if self._is_excuse(event, shown):
            self._loss_excuses[key] = event

    def shown_as_done(self, key: Hashable, where: str) -> None:
        """Record that the product calls work done, which must already be true."""
        if not self.is_done(key):
            self.report(Fault.SHOWN_AS_DONE, key, where)

    def report(self, fault: Fault, key: Hashable, detail: str) -> None:
        """Record a violation that the test has found itself."""
        violation = Violation(fault, key, detail)
        if violation not in self._reported:
            self.note(f"VIOLATION {violation}")
            self._reported.append(violation)

    def judge(self) -> tuple[list[Violation], Counter[Cause]]:
        """Return the violations of a finished history, and how often each cause was an excuse."""
        violations = list(self._reported)
        excused: Counter[Cause] = Counter()
        for key, repeats in self._repeats.items():
            events = sorted(self._repeat_excuses[key], key=lambda event: event.at)
            for repeat in repeats:
                if events and events[0].at <= repeat.at:
                    excused[events.pop(0).cause] += 1
                else:
                    violations.append(Violation(Fault.REPEATED, key, repeat.detail, repeat.at))
        for key in self._due:
            if self.is_done(key):
                continue
            if key in self._loss_excuses:
                excused[self._loss_excuses[key].cause] += 1
            else:
                violations.append(
                    Violation(Fault.MISSING, key, "it has no cause that was both seen and shown")
                )
        return violations, excused

    def check(self) -> Counter[Cause]:
        """Raise AssertionError if the promise was broken, or return the counts of the excuses."""
        violations, excused = self.judge()
        if violations:
            error = AssertionError("; ".join(map(str, violations)))
            error.add_note("\n".join(self.trace))
            raise error
        return excused

    @staticmethod
    def _is_excuse(event: Event, shown: str) -> bool:
        """An event is an excuse only if it has one of the five causes, and the user can see it."""
        return event.cause is not None and bool(shown)
