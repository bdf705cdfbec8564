"""Checks the `after` of the schedules that `lint` finds against each other."""

import difflib
from collections import defaultdict

from anvilmq_cli.input.documents import ParsedDocument
from anvilmq_manifests import dependencies
from anvilmq_proto.v1.scheduler_service_pb2 import Scheduler


def find_cycles(entries: list[ParsedDocument[Scheduler]]) -> dict[str, str]:
    """Return an error for one schedule of each cycle, by its location."""
    problems = {}
    for schedulers in _by_namespace(entries):
        after = {name: _names(scheduler) for name, (_, scheduler) in schedulers.items()}
        while cycle := dependencies.find_cycle(after):
            entry, _ = schedulers[cycle[0]]
            problem = f"the schedules wait for each other ({' -> '.join(cycle)})"
            problems[entry.where] = f"{_field(entry)}: {problem}; remove one of these dependencies"
            del after[cycle[0]]
    return problems


def find_unknown_names(entries: list[ParsedDocument[Scheduler]]) -> dict[str, list[str]]:
    """Return a warning for each name in `after` that no file defines, by its location."""
    warnings = defaultdict(list)
    for schedulers in _by_namespace(entries):
        for own_name, (entry, scheduler) in schedulers.items():
            for name in _names(scheduler):
                if name in schedulers:
                    continue
                similar = difflib.get_close_matches(name, schedulers.keys() - {own_name}, 1)
                remedy = f"did you mean {similar[0]!r}?" if similar else "check it with --server"
                problem = f"{name!r} is not in these files, and ticks wait until it exists"
                warnings[entry.where].append(f"{_field(entry)}: {problem}; {remedy}")
    return warnings


def _by_namespace(
    entries: list[ParsedDocument[Scheduler]],
) -> list[dict[str, tuple[ParsedDocument[Scheduler], Scheduler]]]:
    groups = defaultdict[str, dict[str, tuple[ParsedDocument[Scheduler], Scheduler]]](dict)
    for entry in entries:
        if isinstance(entry.value, Scheduler):
            groups[entry.namespace][entry.value.name] = (entry, entry.value)
    return list(groups.values())


def _names(scheduler: Scheduler) -> list[str]:
    return [dependency.scheduler for dependency in scheduler.spec.after]


def _field(entry: ParsedDocument[Scheduler]) -> str:
    return "spec.after" if "spec" in entry.document else "after"
