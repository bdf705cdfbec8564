"""A scheduler's timing is one value, whose stored form never changes."""

from __future__ import annotations

import pytest

from anvilmq_broker.domain.messages.schedulers import SchedulerSpec
from anvilmq_broker.domain.schedules import timings


@pytest.mark.parametrize(
    ("spec", "encoded"),
    [
        (
            SchedulerSpec(cron="0 2 * * *", time_zone="Europe/Berlin", start_at_ms=5),
            '["0 2 * * *","Europe/Berlin",0,0]',
        ),
        (SchedulerSpec(every_ms=60_000, offset_ms=7), '["","",60000,7]'),
    ],
)
def test_timing_keeps_its_released_encoding(spec: SchedulerSpec, encoded: str) -> None:
    assert timings.encode(spec) == encoded
    assert timings.decode(encoded) == timings.parse(spec)
