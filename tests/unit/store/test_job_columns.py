"""The column table agrees with the migrations and with the fields of a job."""

import pytest

from anvilmq_broker.domain.jobs import policies
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.jobs import Policy
from anvilmq_broker.store import job_columns
from anvilmq_broker.store.db.sqlite.memory import MemoryDatabase

TYPES = {"INTEGER": "int", "TEXT": "text", "BLOB": "blob"}


@pytest.mark.parametrize(
    "table", [job_columns.JOBS, job_columns.BODIES], ids=lambda table: table.name
)
def test_types_and_defaults_match_the_schema(table):
    database = MemoryDatabase()
    database.open()
    columns = database.execute(
        f"SELECT name, type, dflt_value FROM pragma_table_info('{table.name}')"
    )
    database.close()
    actual = {
        name: (TYPES[kind], default and int(default))
        for name, kind, default in columns
        if name in table.columns
    }
    assert actual == {name: (column.type, column.default) for name, column in table.columns.items()}


def test_default_policy_needs_no_columns():
    assert {column.field: column.default for column in job_columns.OF_POLICY} == {
        column.field: getattr(policies.DEFAULT, column.field) for column in job_columns.OF_POLICY
    }


def test_every_field_is_stored():
    in_columns = {
        *(column.field for column in (*job_columns.OF_JOB, *job_columns.AS_JSON)),
        *job_columns.OF_PARTS,
    }
    converted_by_hand = {
        "queue",
        "policy",
        "key",
        "singleton",
        "absolute_start",
        "absolute_expiry",
        "successor",
    }
    converted_by_hand |= {
        "durable",
        "called",
        "graph_flags",
        "compensates",
        "compensating",
        "timed_out",
        "on_hold",
        "excused_starts",
    }
    assert set(Job.__struct_fields__) == in_columns | converted_by_hand
    in_columns = {column.field for column in job_columns.OF_POLICY}
    assert set(Policy.__struct_fields__) == in_columns | {
        "backoff",
        "own_max_attempts",
        "own_attempt_timeout",
    }
