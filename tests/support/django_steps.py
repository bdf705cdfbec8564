"""Runs a durable transfer that uses Django's transactions, and prints what happened.

Django can be configured only once in a process. The arguments are the path of the database, the
shape of the handler, and the setting in which it runs.
"""

import contextlib
import json
import sys
import unittest

import django
from django.conf import settings
from django.db import connection, transaction
from django.test import TestCase

from anvilmq import Anvil, Job, testing
from anvilmq.contrib.django import DjangoMiddleware
from tests.unit.sdk.durable.deployment import saving_as_previous_release

app = Anvil()
app.add_middleware(DjangoMiddleware())


def write(*entries):
    for entry in entries:
        connection.cursor().execute("INSERT INTO entries VALUES (%s)", [entry])


def read():
    return connection.cursor().execute("SELECT count(*) FROM entries").fetchone()[0]


@transaction.atomic
def read_and_sleep(job):
    job.step_sync("balance", read)
    job.sleep_sync("pause", "1s")


@app.job(queue="bank", max_attempts=1)
def transfer(job: Job, shape: str) -> None:
    job.sleep_sync("clearing", "1s")
    if shape == "inside one step":
        job.step_sync("transfer", transaction.atomic(write), "debit", "credit")
        return
    if shape == "around a read and a sleep":
        read_and_sleep(job)
    with transaction.atomic():
        job.step_sync("debit", write, "debit")
        if shape == "around a sleep":
            job.sleep_sync("pause", "1s")
        job.step_sync("credit", write, "credit")


def run(shape, *, is_older=False):
    with testing.env_sync(app) as env:
        with saving_as_previous_release() if is_older else contextlib.nullcontext():
            handle = transfer.add_sync(shape)
            env.run_until_idle()
        env.advance("1m")
        info = handle.info_sync()
    rows = connection.cursor().execute("SELECT entry FROM entries").fetchall()
    outcome = {
        "state": info.state,
        "held": info.blocked or "",
        "entries": [entry for (entry,) in rows],
    }
    print(json.dumps(outcome))


def main(path, shape, setting):
    settings.configure(
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": path}}
    )
    django.setup()
    connection.cursor().execute("CREATE TABLE entries (entry TEXT)")
    if setting != "test case":
        run(shape, is_older=setting == "older job")
        return

    class TransferTest(TestCase):
        def runTest(self):  # noqa: N802
            run(shape)

    result = unittest.TextTestRunner().run(unittest.TestSuite([TransferTest()]))
    sys.exit(not result.wasSuccessful())
