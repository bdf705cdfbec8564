"""The manual says what limits the size of every table."""

import re
from pathlib import Path

from anvilmq_broker.store.db import migrations

PAGE = Path(__file__).parents[3] / "docs/reference/storage.md"


def test_every_table_is_listed_once_with_a_limit():
    rows = re.findall(r"(?m)^\| (`.+`) \| .+ \| \S.* \|$", PAGE.read_text())
    listed = [name for tables in rows for name in re.findall(r"`(\w+)`", tables)]
    assert sorted(listed) == sorted(set(migrations.table_names("postgres")))
