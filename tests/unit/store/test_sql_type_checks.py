"""mypy reports faults that are planted in the store's statements and in their callers."""

import subprocess
import sys
from pathlib import Path

import pytest

from anvilmq_broker.store.db import statements
from tools import sql_functions

ROOT = Path(__file__).parents[3]
ROWS = ROOT / "broker/anvilmq_broker/store/rows"

CHANGED_STATEMENTS = """
-- name: get_payloads
-- This has an extra column.
-- each: job_id int
SELECT job_id, data, labels FROM job_bodies WHERE job_id IN (SELECT :job_id FROM rows);

-- name: graph_definitions
-- This has a parameter that its caller does not pass.
-- params: max_weight int
-- each: id int
SELECT job_id, definition FROM graph_steps WHERE job_id IN (SELECT :id FROM rows) AND weight <= :max_weight;
"""
CHANGED_CODE = {
    # A swap in an input row.
    "stalled=after.stalled,": "stalled=after.token,",
    " token=after.token,": " token=after.stalled,",
    # A field that is missing from an input row.
    "past_starts=after.past_starts,": "",
    # A swap in a result row.
    "worker_id=row.worker_id,": "worker_id=row.started_at,",
    "started_at_ms=row.started_at,": "started_at_ms=row.worker_id,",
    # A result row that is read by position, where a swap of two integers would go unnoticed.
    "flags = row.traits": "_, flags = row",
}


@pytest.fixture(scope="module")
def errors(tmp_path_factory):
    """The errors in two of the store's modules, with all of the faults planted."""
    directory = tmp_path_factory.mktemp("planted")
    changed = statements.parse(CHANGED_STATEMENTS, "planted.sql")
    by_name = statements.load() | {statement.name: statement for statement in changed}
    functions = directory / "functions.py"
    functions.write_text(sql_functions.generate(by_name.values()))

    source = (ROWS / "job_rows.py").read_text()
    for correct, faulty in CHANGED_CODE.items():
        assert source.count(correct) == 1, correct
        source = source.replace(correct, faulty)
    job_rows = directory / "job_rows.py"
    job_rows.write_text(source)

    command = [sys.executable, "-m", "mypy", "--cache-dir", directory / "cache"]
    command += ["--shadow-file", sql_functions.OUTPUT.relative_to(ROOT), functions]
    command += ["--shadow-file", ROWS.relative_to(ROOT) / "job_rows.py", job_rows]
    command += [(ROWS / name).relative_to(ROOT) for name in ("job_rows.py", "graph_rows.py")]
    command += [sql_functions.OUTPUT.relative_to(ROOT)]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout


def test_an_extra_column_is_reported(errors):
    assert "Too many values to unpack (2 expected, 3 provided)" in errors


def test_a_missing_parameter_is_reported(errors):
    assert 'Missing positional argument "max_weight" in call to "graph_definitions"' in errors


def test_swapped_fields_of_an_input_row_are_reported(errors):
    assert 'Argument "stalled" to "SaveJobsInput" has incompatible type "str | None"' in errors
    assert 'Argument "token" to "SaveJobsInput" has incompatible type "int"' in errors


def test_a_missing_field_of_an_input_row_is_reported(errors):
    assert 'Missing named argument "past_starts" for "SaveJobsInput"' in errors


def test_swapped_fields_of_a_result_row_are_reported(errors):
    assert 'Argument "worker_id" to "AttemptRecord" has incompatible type "int"' in errors
    assert 'Argument "started_at_ms" to "AttemptRecord" has incompatible type "str"' in errors


def test_reading_a_wide_row_by_position_is_reported(errors):
    assert '"JobRow" object is not iterable' in errors
