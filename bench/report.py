"""Formats benchmark runs as a table of medians and ranges."""

import statistics
from collections.abc import Sequence
from pathlib import Path

import msgspec


class Column(msgspec.Struct, frozen=True):
    """A measurement, identified by its key in each run and shown with `digits` decimal places."""

    key: str
    title: str
    digits: int = 0


class Case(msgspec.Struct, frozen=True):
    """One configuration of a benchmark, with the measurements of each run."""

    name: str
    runs: list[dict[str, float]]

    def values(self, key: str) -> list[float]:
        return [run[key] for run in self.runs if key in run]

    def median(self, column: Column) -> str:
        return f"{statistics.median(self.values(column.key)):,.{column.digits}f}"

    def ratios(self, other: Case, key: str) -> list[float]:
        """Divide each run's measurement by that of the other case's corresponding run."""
        return [
            ours / theirs for ours, theirs in zip(self.values(key), other.values(key), strict=True)
        ]


class Result(msgspec.Struct, frozen=True):
    name: str
    title: str
    columns: list[Column]
    cases: list[Case]
    notes: list[str] = []


class Report(msgspec.Struct, frozen=True):
    machine: dict[str, str]
    results: list[Result]


def percentile(values: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile for a share from 0 to 1, or NaN if there are no values."""
    if not values:
        return float("nan")
    ordered = sorted(values)
    return ordered[max(0, -(-round(share * 1_000_000) * len(ordered) // 1_000_000) - 1)]


def table(result: Result) -> str:
    head = ["case", *(column.title for column in result.columns)]
    lines = [
        [
            case.name,
            *(summarize(case.values(column.key), column.digits) for column in result.columns),
        ]
        for case in result.cases
    ]
    widths = [max(len(line[index]) for line in [head, *lines]) for index in range(len(head))]
    rows = [head, ["-" * width for width in widths], *lines]
    body = "\n".join(
        "| " + " | ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + " |"
        for row in rows
    )
    return "\n".join([f"### {result.title}", "", body, *(f"\n{note}" for note in result.notes)])


def summarize(values: Sequence[float], digits: int = 0) -> str:
    """Format the median, followed by the range."""
    if not values:
        return "–"
    middle = f"{statistics.median(values):,.{digits}f}"
    if len(values) == 1:
        return middle
    low, high = (f"{value:,.{digits}f}" for value in (min(values), max(values)))
    return middle if low == high else f"{middle} ({low}–{high})"


def baseline_ratios(ours: Case, baseline: Case | None, columns: Sequence[Column]) -> list[str]:
    """Describe each measurement relative to another version, if one was measured."""
    if baseline is None:
        return []
    return [
        f"{column.title} ÷ baseline: {summarize(ours.ratios(baseline, column.key), 2)}"
        for column in columns
    ]


def machine_line(machine: dict[str, str]) -> str:
    return ", ".join(f"{name} {value}" for name, value in machine.items())


def save(report: Report, path: Path) -> None:
    """Write every run to a JSON file."""
    path.write_bytes(msgspec.json.format(msgspec.json.encode(report), indent=2) + b"\n")


def load(path: Path) -> Report:
    """Read a file that `save` has written. A figure that was not a number is left out."""
    document = msgspec.json.decode(path.read_bytes())
    for result in document["results"]:
        for case in result["cases"]:
            case["runs"] = [
                {key: value for key, value in run.items() if value is not None}
                for run in case["runs"]
            ]
    return msgspec.convert(document, Report)
