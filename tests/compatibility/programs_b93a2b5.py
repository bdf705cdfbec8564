"""Handlers that follow the manual of b93a2b5, and that its own tests did not cover. behaviour.py
adds them to those tests.
"""

import asyncio
import uuid
from datetime import datetime

import pytest

from anvilmq import Anvil, Job
from tests.support.broker_process import BrokerProcess


@pytest.fixture
async def app(tmp_path):
    with BrokerProcess(tmp_path) as broker:
        async with Anvil(broker.url) as app:
            yield app


async def result_of(app, handler):
    async with app.worker():
        return await (await handler.add(None)).result(timeout="60s")


@pytest.mark.parametrize("function", [uuid.uuid4, datetime.now])
async def test_step_without_an_annotation_returns_json_data(app, function):
    @app.job(queue="orders", max_attempts=1)
    async def name(job: Job, _: None) -> str:
        return "order-" + await job.step("key", function)

    assert (await result_of(app, name)).startswith("order-")


async def test_call_completes_inside_an_asyncio_timeout(app):
    @app.job(queue="orders")
    async def square(job: Job, number: int) -> int:
        return number**2

    @app.job(queue="orders", max_attempts=1)
    async def caller(job: Job, _: None) -> int:
        return await asyncio.wait_for(job.call("square", square.spec(7)), timeout=3600)

    assert await result_of(app, caller) == 49
