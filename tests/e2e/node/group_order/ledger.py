"""Judges the effects that the workers wrote. It knows none of the broker's rules."""

from collections import defaultdict
from typing import NamedTuple


class Entry(NamedTuple):
    group: str
    position: int
    effect: str
    edge: str


def read(path):
    lines = (line.split() for line in path.read_text().splitlines())
    return [Entry(group, int(position), effect, edge) for group, position, effect, edge in lines]


def violations(entries):
    """Return a sentence for each effect that overlaps another of its group, or goes backwards."""
    # An effect that never ended belongs to a killed worker, and so overlaps nothing after it.
    ended = {entry.effect for entry in entries if entry.edge == "end"}
    running = defaultdict(dict)
    latest = defaultdict(int)
    problems = []
    for group, position, effect, edge in entries:
        if edge == "end":
            del running[group][effect]
            continue
        for other in running[group].values():
            problems.append(f"{group}: job {position} ran beside job {other}")
        if position < latest[group]:
            problems.append(f"{group}: job {position} ran after job {latest[group]}")
        latest[group] = max(latest[group], position)
        if effect in ended:
            running[group][effect] = position
    return problems
