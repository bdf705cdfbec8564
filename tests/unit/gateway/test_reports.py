"""Rate limiting of progress and log reports on a worker stream."""

from typing import Any

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.messages.attempts import Interrupt, LogLine, Report, Settlement
from anvilmq_broker.domain.messages.common import LeaseRef
from anvilmq_broker.gateway.streams.reports import Reports
from tests.support.clock import START_MS
from tests.support.rules import rule
from tests.unit.gateway.harness import GatewayHarness, run_loop


def report(text: str | None = None, *, token: str = "t", lines: list[str] | None = None) -> Report:
    created = [LogLine(1, "info", line) for line in lines or []]
    return Report(LeaseRef(1, START_MS, token), text, created)


def reports(harness: GatewayHarness, lost: list[Any]) -> Reports:
    return Reports(harness.context, lost.append)


@rule("1.8")
async def test_latest_throttled_progress_is_sent_in_next_window(harness) -> None:
    lost = []
    sender = reports(harness, lost)
    for number in range(25):
        sender.put(report(str(number)))
    sender.put(report("other", token="u"))
    await run_loop()
    assert [item.progress_json for item in harness.link.sent] == [*map(str, range(10)), "other"]
    harness.timers.advance(1_000)
    await run_loop()
    assert harness.link.sent[-1].progress_json == "24"
    harness.timers.advance(5_000)
    await run_loop()
    assert len(harness.link.sent) == 12
    await sender.close()


async def test_throttled_progress_and_log_lines_are_merged(harness) -> None:
    sender = reports(harness, [])
    for _ in range(10):
        sender.put(report("0"))
    sender.put(report("1"))
    sender.put(report(lines=[f"line {number}" for number in range(60)]))
    sender.put(report(lines=[f"line {number}" for number in range(60, 120)]))
    await sender.close()
    current = harness.link.sent[-1]
    assert current.progress_json == "1"
    assert [line.line for line in current.lines] == [f"line {number}" for number in range(120)]


async def test_burst_keeps_as_many_log_lines_as_the_broker_stores(harness) -> None:
    sender, lines = reports(harness, []), [f"line {number}" for number in range(2_500)]
    for first in range(0, len(lines), 100):
        sender.put(report(lines=lines[first : first + 100]))
    await sender.close()
    assert [line.line for line in harness.link.sent[-1].lines] == lines[-1_000:]


async def test_buffered_report_is_flushed_before_settlement(harness) -> None:
    sender = reports(harness, [])
    for number in range(12):
        sender.put(report(str(number)))
        sender.put(report(str(number), token="u"))
    sender.settling([Settlement(1, START_MS, "t", 1)])
    await run_loop()
    assert [item.progress_json for item in harness.link.sent if item.lease.token == "t"][-1] == "11"
    assert [item.progress_json for item in harness.link.sent if item.lease.token == "u"][-1] == "9"
    await sender.close()


async def test_only_lost_lease_causes_interrupt(harness) -> None:
    lost = []
    sender = reports(harness, lost)
    sender.put(report("1"))
    await run_loop()
    assert lost == [Interrupt(1, START_MS, "t", 2)]
    harness.link.fault = Rejection("STORAGE_FULL", "full")
    sender.put(report("1"))
    await sender.close()
    assert len(lost) == 1
