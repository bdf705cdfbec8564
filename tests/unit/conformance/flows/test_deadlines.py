"""A graph that reaches a time limit names the steps that it was waiting for."""

import json

import pytest

from tests.support.bundles import QUEUE
from tests.support.graphs import step
from tests.support.rules import rule

pytestmark = rule("9.11")
TOO_LATE = "the flow exceeded its time limit"


@pytest.mark.parametrize(
    ("steps", "running", "expected"),
    [
        ([step("query"), step("queued"), step("train", "query")], 1, "step 'query' was running"),
        ([step("query"), step("train", "query")], 0, "step 'query' was waiting"),
        (
            [step("approve", signal=0), step("again", "approve", signal=0), step("ship", "again")],
            0,
            "step 'approve' was waiting",
        ),
        ([step("load", for_each=[1, 2, 3], parallelism=1)], 0, "step 'load.0' was waiting"),
        (
            [step("load", for_each=[1, 2, 3, 4, 5])],
            5,
            "steps 'load.0', 'load.1', 'load.2' and 2 more were running",
        ),
    ],
)
async def test_message_names_the_steps_in_progress(api, steps, running, expected):
    flow_id = await api.add_graph(*steps, timeout_ms=1_000)
    if running:
        await api.claim(running, QUEUE)
    await api.engine.advance(1_100)
    assert (await api.job(flow_id)).finish_message == f"{TOO_LATE} while {expected}"


async def test_names_survive_clean_up_and_a_restart_but_are_not_in_the_flow_error(api):
    report = step("report", data="$(flow.error)")
    flow_id = await api.add_graph(
        step("approve", signal=0), finally_steps=[report], timeout_ms=1_000
    )
    await api.engine.advance(1_100)
    await api.restart()
    (delivery,) = await api.claim(1, QUEUE)
    assert json.loads(delivery.data) == TOO_LATE
    await api.settle(delivery, "COMPLETE")
    assert (await api.job(flow_id)).finish_message == f"{TOO_LATE} while step 'approve' was waiting"


async def test_clean_up_that_times_out_names_its_step(api):
    flow_id = await api.add_graph(
        step("work"), finally_steps=[step("unlock")], finally_timeout_ms=1_000
    )
    (delivery,) = await api.claim(1, QUEUE)
    await api.settle(delivery, "COMPLETE")
    await api.claim(1, QUEUE)
    await api.engine.advance(1_100)
    assert (
        await api.job(flow_id)
    ).finish_message == "clean-up exceeded its time limit while step 'unlock' was running"
