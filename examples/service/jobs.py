"""The service's jobs. Run them with `anvilmq worker run service.jobs:app`."""

import os
import sqlite3
from collections.abc import AsyncIterator, Iterator
from contextlib import closing, contextmanager
from contextvars import ContextVar
from datetime import datetime

from pydantic import BaseModel

from anvilmq import Anvil, Graph, Job, Middleware, exponential
from anvilmq.middleware import Enqueue

BATCH_SIZE = 100

app = Anvil()
request_id = ContextVar("request_id", default="none")
crm = ContextVar[sqlite3.Connection]("crm")
"""This local database takes the place of the CRM."""


class Event(BaseModel):
    customer: str
    tags: set[str]
    received_at: datetime


class RequestIds(Middleware):
    @contextmanager
    def enqueue(self, call: Enqueue) -> Iterator[None]:
        call.headers["request-id"] = request_id.get()
        yield

    @contextmanager
    def attempt(self, job: Job) -> Iterator[None]:
        request_id.set(job.headers.get("request-id", "none"))
        yield


app.add_middleware(RequestIds())


@app.on_startup
async def connect_to_crm() -> AsyncIterator[None]:
    with closing(
        sqlite3.connect(os.environ.get("CRM_FILE", "crm.db"), isolation_level=None)
    ) as connection:
        connection.execute(
            "CREATE TABLE IF NOT EXISTS events (id TEXT UNIQUE, customer TEXT, request_id TEXT)"
        )
        crm.set(connection)
        yield


@app.job(queue="crm", name="enrich", max_attempts=5, backoff=exponential("1s"))
async def record_event(job: Job, event: Event) -> None:
    # The key makes this safe to repeat, both in a retry and in a second job that a rename has
    # caused.
    row = (job.idempotency_key, event.customer, request_id.get())
    crm.get().execute("INSERT OR IGNORE INTO events VALUES (?, ?, ?)", row)


@app.job(queue="reports")
async def list_customers() -> list[list[str]]:
    """Return the customers in batches, because a flow can have at most 1,000 jobs."""
    rows = crm.get().execute("SELECT DISTINCT customer FROM events ORDER BY customer")
    customers = [customer for (customer,) in rows]
    return [customers[start : start + BATCH_SIZE] for start in range(0, len(customers), BATCH_SIZE)]


@app.job(queue="reports")
async def count_events(customers: list[str]) -> int:
    query = "SELECT count(*) FROM events WHERE customer = ?"
    return sum(crm.get().execute(query, (customer,)).fetchone()[0] for customer in customers)


def nightly_report() -> Graph:
    graph = Graph("nightly-report")
    batches = graph.step("customers", list_customers)
    graph.step("counts", count_events, for_each=batches.result)
    return graph
