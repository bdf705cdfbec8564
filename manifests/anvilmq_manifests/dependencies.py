"""Orders schedulers by their `after`, and finds cycles among them.

Each function takes the names that every scheduler runs after, by the scheduler's own name.
"""

import graphlib
from collections.abc import Collection, Mapping


def find_cycle(after: Mapping[str, Collection[str]]) -> list[str]:
    """Return one cycle as a path on which each scheduler waits for the next, or an empty list."""
    try:
        graphlib.TopologicalSorter(after).prepare()
    except graphlib.CycleError as error:
        return list(reversed(error.args[1]))
    return []


def in_order(after: Mapping[str, Collection[str]]) -> list[str]:
    """Return the schedulers so that each follows those that it waits for.

    Storing them in this order can reverse a dependency without ever forming a cycle. If they have a
    cycle, they keep their order, and the broker rejects one of them.
    """
    if not any(after.values()) or find_cycle(after):
        return list(after)
    return [name for name in graphlib.TopologicalSorter(after).static_order() if name in after]
