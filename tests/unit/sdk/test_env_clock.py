"""The time at which the test environment's clock starts."""

import os
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path

import freezegun
import pytest
import time_machine

from anvilmq import Anvil, Job, testing

FROZEN = datetime(2031, 5, 6, 7, 8, 9, tzinfo=UTC)

app = Anvil("unused.invalid:1")


@pytest.fixture
def fixed_start():
    """Use the real default, as applications do."""


@app.job(queue="mail")
def remind(job: Job, args: None) -> None: ...


def test_job_scheduled_from_the_real_clock_waits_for_its_time():
    before = datetime.now(UTC) - timedelta(milliseconds=1)
    with testing.env_sync(app) as env:
        assert before <= env.now <= datetime.now(UTC) + timedelta(milliseconds=1)
        handle = remind.add_sync(None, run_at=datetime.now(UTC) + timedelta(hours=1))
        env.advance("50m")
        assert handle.state_sync() == "delayed"
        env.advance("20m")
        assert handle.state_sync() == "completed"


def check_frozen_start(frozen):
    with frozen, testing.env_sync(app) as env:
        assert env.now == FROZEN
        handle = remind.add_sync(None, run_at=datetime.now(UTC) + timedelta(minutes=1))
        env.advance("59s")
        assert handle.state_sync() == "delayed"
        env.advance("1s")
        assert handle.state_sync() == "completed"


async def check_frozen_async_start():
    with freezegun.freeze_time(FROZEN, real_asyncio=True):
        async with testing.env(app) as env:
            assert env.now == FROZEN
            await (await remind.add(None)).result()


def test_clock_starts_at_a_time_that_time_machine_froze():
    check_frozen_start(time_machine.travel(FROZEN, tick=False))


@pytest.mark.parametrize(
    "check",
    [
        "check_frozen_start(freezegun.freeze_time(FROZEN))",
        "asyncio.run(check_frozen_async_start())",
    ],
)
def test_clock_starts_at_a_time_that_freezegun_froze(check):
    # freezegun reads every attribute of every loaded module, which breaks the Kubernetes client's
    # lazy imports.
    program = f"import asyncio; from {Path(__file__).stem} import *; {check}"
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parent)}
    subprocess.run([sys.executable, "-c", program], env=environment, check=True, timeout=100)


async def test_start_sets_the_time_of_the_broker():
    async with testing.env(app, start=FROZEN):
        assert (await (await remind.add(None)).info()).created_at == FROZEN


@pytest.mark.parametrize("start", [FROZEN.replace(tzinfo=None), "2031-05-06"])
def test_start_needs_a_datetime_with_a_time_zone(start):
    with pytest.raises(ValueError, match="start must be a datetime with a time zone"):
        testing.env(app, start=start)
