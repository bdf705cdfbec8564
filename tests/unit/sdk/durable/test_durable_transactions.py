"""A step does not start inside a database transaction, whose rollback would undo it."""

import asyncio
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from anvilmq import Job
from anvilmq.contrib.sqlalchemy import SQLAlchemyMiddleware
from tests.unit.sdk.durable.deployment import Deployment, saving_as_previous_release

ROOT = Path(__file__).parents[4]


def run_with_django(directory, shape, setting):
    command = [
        sys.executable,
        "-c",
        "import sys; from tests.support.django_steps import main; main(*sys.argv[1:])",
    ]
    process = subprocess.run(
        [*command, directory / "bank.db", shape, setting],
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr
    return json.loads(process.stdout.splitlines()[-1])


@pytest.mark.parametrize("setting", ["worker", "test case"])
def test_django_job_is_held_before_a_step_in_a_transaction(tmp_path, setting):
    outcome = run_with_django(tmp_path, "around two steps", setting)
    assert (outcome["state"], outcome["entries"]) == ("delayed", [])
    assert "step 'debit' is inside an open database transaction" in outcome["held"]
    assert "Move the transaction inside one step" in outcome["held"]


@pytest.mark.parametrize(
    ("shape", "setting"),
    [
        ("inside one step", "worker"),
        ("inside one step", "test case"),
        ("around two steps", "older job"),
        ("around a read and a sleep", "older job"),
    ],
)
def test_django_job_completes(tmp_path, shape, setting):
    outcome = run_with_django(tmp_path, shape, setting)
    assert outcome == {"state": "completed", "held": "", "entries": ["debit", "credit"]}


def test_older_django_job_fails_if_a_suspension_would_undo_its_step(tmp_path):
    outcome = run_with_django(tmp_path, "around a sleep", "older job")
    assert outcome == {"state": "failed", "held": "", "entries": []}


@pytest.fixture
def shop():
    shop = Deployment()
    shop.app.add_middleware(SQLAlchemyMiddleware())
    return shop


@pytest.fixture
def engine(tmp_path):
    engine = sa.create_engine(f"sqlite:///{tmp_path}/bank.db")
    yield engine
    engine.dispose()


@pytest.mark.parametrize("is_async", [False, True])
async def test_sqlalchemy_job_is_held_before_a_step_in_a_transaction(shop, engine, is_async):
    async def in_loop(job: Job) -> None:
        with Session(engine) as session, session.begin():
            await shop.step(job, "debit")

    def in_thread(job: Job) -> None:
        with Session(engine) as session, session.begin():
            job.step_sync("debit", shop.effects.append, "debit")

    async with shop.started(in_loop if is_async else in_thread):
        assert "step 'debit' is inside an open database transaction" in await shop.held_reason()
        assert shop.effects == []


async def test_sqlalchemy_transactions_that_contain_no_step_are_allowed(shop, engine):
    other_step_has_run = asyncio.Event()

    async def debit():
        with Session(engine) as session, session.begin():
            await other_step_has_run.wait()

    async def transfer(job: Job) -> None:
        with Session(engine) as session:
            with session.begin():
                session.execute(sa.select(1))
            session.execute(sa.select(1))  # The session begins a transaction by itself.
            await asyncio.gather(job.step("debit", debit), job.step("log", other_step_has_run.set))

    async with shop.started(transfer) as handle:
        assert await handle.state() == "completed"


async def test_older_sqlalchemy_job_may_suspend_in_a_transaction(shop, engine, caplog):
    async def transfer(job: Job) -> None:
        await job.sleep("clearing", "1s")
        with Session(engine) as session, session.begin():
            await shop.step(job, "balance")
            await job.sleep("pause", "1s")

    with saving_as_previous_release():
        async with shop.started(transfer) as handle:
            await shop.env.advance("1m")
            assert (await handle.state(), shop.effects) == ("completed", ["balance"])
    assert "step 'balance' is inside an open database transaction" in caplog.text
