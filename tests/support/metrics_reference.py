"""Reads the names and types of the broker's metrics from the manual and from a scrape."""

import re
from pathlib import Path


def documented(*, postgres):
    """Return either the metrics that need PostgreSQL, or all of the others."""
    page = (Path(__file__).parents[2] / "docs/reference/metrics.md").read_text(encoding="utf-8")
    rows = re.findall(r"(?m)^\| `(\w+)` \| (\w+) \|(.*)", page.partition("## Worker metrics")[0])
    return {
        (name, kind)
        for name, kind, text in rows
        if postgres == ("_postgres_" in name or "PostgreSQL only" in text)
    }


def exported(broker):
    return set(re.findall(r"(?m)^# TYPE (\w+) (\w+)", broker.get("/metrics")))
