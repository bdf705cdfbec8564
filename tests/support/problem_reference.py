"""The table of kinds in the reference of problems."""

import re
from pathlib import Path
from typing import NamedTuple

_PAGE = Path(__file__).parents[2] / "docs/reference/problems.md"


class Entry(NamedTuple):
    """`alert_text` is the whole cell, and `alerts` are the names in it without their prefix."""

    check: str
    alert_text: str
    alerts: set[str]


def _read():
    entries = {}
    for line in _PAGE.read_text("utf-8").splitlines():
        if re.match(r"\| `[A-Z]\w+` \| `[a-z]+` \|", line):
            kind, check, *_, alert_text = line.strip("| ").split(" | ")
            alerts = set(re.findall(r"`AnvilMQ(\w+)`", alert_text))
            entries[kind.strip("`")] = Entry(check.strip("`"), alert_text, alerts)
    return entries


KINDS = _read()
