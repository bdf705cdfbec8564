"""Jobs that the real SDK of b93a2b5 suspended resume with this SDK and this broker."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility import suspending_app
from tests.support.broker_process import BrokerProcess

ROOT = Path(__file__).parents[2]
PARTS = ("broker", "common", "proto", "sdk")
ORDERS = ("calling", "sleeping", "awaiting", "retrying")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("first_broker", ["released", "current"])
async def test_jobs_resume_without_repeating_a_step(tmp_path, first_broker):
    archive = subprocess.check_output(["git", "archive", "b93a2b5", *PARTS], cwd=ROOT)  # noqa: ASYNC221
    subprocess.run(["tar", "-xC", tmp_path], input=archive, check=True)  # noqa: ASYNC221
    released = {"PYTHONPATH": os.pathsep.join(str(tmp_path / part) for part in PARTS)}
    with BrokerProcess(tmp_path, settings=released if first_broker == "released" else {}) as broker:
        command = [sys.executable, "-P", suspending_app.__file__, broker.url]
        effects = subprocess.check_output(command, env=os.environ | released, text=True, timeout=200).splitlines()  # noqa: ASYNC221

    with BrokerProcess(tmp_path) as broker:
        app, fulfil = suspending_app.define(broker.url, effects)
        async with app, app.worker():
            handles = {order: await fulfil.add(order, idempotency_key=order) for order in ORDERS}
            stored = [await handle.info() for handle in handles.values()]
            assert {info.state for info in stored} == {"delayed"}
            assert not any(checkpoint.kind == "step_failure" for info in stored for checkpoint in info.checkpoints)
            await app.queue("q").promote_jobs(name="label")
            await handles["sleeping"].promote()
            await handles["awaiting"].signal("picked-up", "DHL")
            await handles["retrying"].promote()
            for order, handle in handles.items():
                paid = [["hold-a", "charge-a"], ["hold-b", "charge-b"]]
                assert await handle.result(timeout="120s") == [
                    paid,
                    None,
                    "sent early",
                    f"label-{order}",
                    "DHL",
                    "ship",
                ]

    steps = ("hold-a", "charge-a", "hold-b", "charge-b", "label", "ship")
    assert sorted(effects) == sorted(f"{step} {order}" for order in ORDERS for step in steps)
