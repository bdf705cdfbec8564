"""Write the results of `bench peers --json FILE` to the manual: python -m bench.peers.publish FILE..."""

from __future__ import annotations

import statistics
import sys
from collections.abc import Iterable, Iterator, Sequence
from html import escape
from pathlib import Path

import msgspec

from bench import report
from bench.peers.systems import OURS, SYSTEMS
from bench.peers.workloads import COLUMNS, WORKLOADS

_DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGE = _DOCS / "explanation/performance.md"
_MAIN = ("sequential", "blocking", "single", "bulk", "latency")
_SECTIONS = {"main": _MAIN, "other": tuple(name for name in WORKLOADS if name not in (*_MAIN, "web", "drain"))}
"""The workloads in each generated section of the page. A section is written if all of them have results."""
_HEADINGS = {
    "rate": "Jobs per second (higher is better)",
    "p99_ms": "99th percentile latency in ms (lower is better)",
    "p50_ms": "Median latency in ms (lower is better)",
    "cpu_us": "CPU time of all processes in µs per job (lower is better)",
    "rss_mib": "Server memory in MiB (lower is better)",
}
_OUR_TITLES = [SYSTEMS[key].title for key in OURS]
_BAR_START, _BAR_WIDTH, _CHART_WIDTH, _LINE_HEIGHT = 170, 480, 720, 18


def table(results: Sequence[report.Result], measurement: str) -> Iterator[str]:
    """Yield the lines of a Markdown table with the workloads that compare this measurement."""
    column = next(column for column in COLUMNS if column.key == measurement)
    yield "| Workload | Python | Node.js | Peer | Peer's result | Python ÷ peer | Node.js ÷ peer |"
    yield "|---|--:|--:|---|--:|--:|--:|"
    for result in _comparing(results, measurement):
        ours, peers = result.cases[: len(OURS)], result.cases[len(OURS) :]
        medians = {case.name: f"{_median(case, measurement):,.{column.digits}f}" for case in result.cases}
        leading = [result.title, *(medians[title] for title in _OUR_TITLES)]
        for peer in peers:
            ratios = [report.summarize(case.ratios(peer, measurement), 2) for case in ours]
            yield f"| {' | '.join([*leading, peer.name, medians[peer.name], *ratios])} |"
            leading = [""] * len(leading)


def chart(results: Sequence[report.Result]) -> str:
    """Return an SVG bar chart of the median throughput of every system in every workload."""
    results = _comparing(results, "rate")
    highest = max(_median(case, "rate") for result in results for case in result.cases)
    shapes, y = ['<text x="12" y="24" font-size="16">Jobs per second (higher is better)</text>'], 24
    for result in results:
        y += _LINE_HEIGHT + 10
        shapes.append(f'<text x="12" y="{y}" font-weight="bold">{escape(result.title)}</text>')
        for case in result.cases:
            y += _LINE_HEIGHT
            rate, color = _median(case, "rate"), "#2563eb" if case.name in _OUR_TITLES else "#9ca3af"
            width = round(_BAR_WIDTH * rate / highest)
            shapes += [
                f'<text x="{_BAR_START - 8}" y="{y}" text-anchor="end">{escape(case.name)}</text>',
                f'<rect x="{_BAR_START}" y="{y - 11}" width="{width}" height="14" fill="{color}"/>',
                f'<text x="{_BAR_START + width + 6}" y="{y}">{rate:,.0f}</text>',
            ]
    size = f'width="{_CHART_WIDTH}" height="{y + _LINE_HEIGHT}"'
    root = f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12" fill="#1f2937">'
    return "\n".join([root, f'<rect {size} fill="white"/>', *shapes, "</svg>\n"])


def _comparing(results: Sequence[report.Result], measurement: str) -> list[report.Result]:
    return [result for result in results if measurement in WORKLOADS[result.name].compared]


def _median(case: report.Case, measurement: str) -> float:
    return statistics.median(case.values(measurement))


def main() -> None:
    if not sys.argv[1:]:
        sys.exit(__doc__)
    reports = [msgspec.json.decode(Path(name).read_bytes(), type=report.Report) for name in sys.argv[1:]]
    by_name = {result.name: result for one in reports for result in one.results}
    complete = {section: names for section, names in _SECTIONS.items() if by_name.keys() >= set(names)}
    if not complete:
        sys.exit(f"error: results are missing; run bench peers --workloads {' '.join(_MAIN)}")
    for section, names in complete.items():
        _write_section(section, [by_name[name] for name in names])


def _write_section(section: str, results: Sequence[report.Result]) -> None:
    lines = []
    if section == "main":
        (_DOCS / "images/throughput.svg").write_text(chart(results), "utf-8")
        lines += ["", "![The median throughput of each system](../images/throughput.svg)"]
    for measurement, heading in _HEADINGS.items():
        if _comparing(results, measurement):
            lines += ["", f"### {heading}", "", *table(results, measurement)]
    replace_section(PAGE, section, lines)


def replace_section(page: Path, section: str, lines: Iterable[str]) -> None:
    """Replace the text between a section's two markers."""
    marker = f"<!-- Generated by bench.peers.publish: {section}. -->"
    before, _, after = page.read_text("utf-8").split(marker)
    page.write_text(marker.join([before, "\n".join(["", *lines, "", ""]), after]), "utf-8")


if __name__ == "__main__":
    main()
