"""A broker applies its commit interval."""

import json
import statistics
from itertools import pairwise

from anvilmq import Anvil
from anvilmq_broker.domain import ids
from tests.support.broker_process import BrokerProcess


async def test_consecutive_adds_are_committed_an_interval_apart(tmp_path):
    with BrokerProcess(tmp_path, settings={"ANVILMQ_COMMIT_INTERVAL": "100ms"}) as broker:
        async with Anvil(broker.url) as app:
            send = app.ref("mail", "send")
            handles = [await send.add(None) for _ in range(8)]
    (starting,) = [
        json.loads(line)
        for line in broker.log.read_text().splitlines()
        if "broker_starting" in line
    ]
    assert starting["commit_interval_ms"] == 100
    committed_ms = [ids.decode(handle.id)[0] for handle in handles]
    # Pending maintenance can end an interval early, and the timestamps are rounded to milliseconds.
    assert statistics.median(later - earlier for earlier, later in pairwise(committed_ms)) >= 99
