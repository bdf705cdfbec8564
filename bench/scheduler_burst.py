"""Measures how quickly many schedulers fire at the same instant, and the effect on latency in
another queue.
"""

import argparse
import asyncio
import sys
import time
from collections import Counter

from bench import harness, report, schedules
from bench.broker import Broker, add_baseline_argument

NAME = "p8"
ABOUT = "10,000 schedulers due at once: time to fire, and latency in another queue"

_COLUMNS = [
    report.Column("all_ms", "all fired after ms"),
    report.Column("cpu_us", "engine CPU µs/tick"),
    report.Column("p50_ms", "half fired after ms"),
    report.Column("other_p50_ms", "others end to end p50 ms", 1),
    report.Column("other_p99_ms", "p99", 1),
    report.Column("other_worst_ms", "worst", 1),
    report.Column("define_s", "defined in s", 1),
    report.Column("flush_us", "flush µs"),
]
_FIRED = 'anvilmq_scheduler_ticks_total{outcome="fired"}'
_TIMEOUT_S = 30
_POLL_S = 0.25
_BEFORE_S = 1.0
_MIN_LEAD_S = 2.0
_DEFINED_PER_S = 350
_BUSY_SHARE = 0.5


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--definitions", type=int, default=10_000)
    parser.add_argument(
        "--rate",
        type=float,
        default=200,
        help="arrivals per second in the other queue (default 200)",
    )
    parser.add_argument(
        "--seconds",
        type=float,
        default=4,
        help="length of the open loop around the burst (default 4)",
    )
    add_baseline_argument(parser)
    parser.set_defaults(runs=3, payload=300)


def run(options: argparse.Namespace) -> report.Result:
    titles = {"quiet": "nothing due", "due": f"{options.definitions} due", "baseline": "baseline"}
    cases = {
        key: report.Case(title, [])
        for key, title in titles.items()
        if key != "baseline" or options.baseline
    }
    for key in harness.turns("Schedulers due at once", list(cases), options.runs):
        python = options.baseline if key == "baseline" else sys.executable
        cases[key].runs.append(
            _run_once(options, 0 if key == "quiet" else options.definitions, python)
        )
    notes = report.baseline_ratios(cases["due"], cases.get("baseline"), _COLUMNS[:2])
    return report.Result(NAME, "Schedulers due at once", _COLUMNS, list(cases.values()), notes)


def _run_once(options: argparse.Namespace, count: int, python: str) -> dict[str, float]:
    load = harness.Load(
        mode="rate",
        jobs=int(options.rate * options.seconds),
        payload=options.payload,
        producers=1,
        workers=1,
        rate=options.rate,
    )
    burst = _Burst(count, options.payload)
    outcome = harness.measure(
        load,
        options.directory,
        python=python,
        before=burst.prepare,
        during=burst.time_burst,
        after=burst.collect,
    )
    lags = sorted(burst.lags_ms)
    figures = {
        "other_p50_ms": report.percentile(outcome.wait_us, 0.5) / 1e3,
        "other_p99_ms": report.percentile(outcome.wait_us, 0.99) / 1e3,
        "other_worst_ms": max(outcome.wait_us) / 1e3,
        "define_s": burst.define_s,
        "flush_us": outcome.flush_us,
    }
    if lags:
        figures |= {
            "all_ms": lags[-1],
            "p50_ms": report.percentile(lags, 0.5),
            "cpu_us": burst.cpu_s * 1e6 / count,
        }
    return figures


class _Burst:
    """The instant at which all schedulers are due."""

    def __init__(self, count: int, payload: int) -> None:
        self._count = count
        self._payload = payload
        self._at_ms = 0
        self.lags_ms: list[float] = []
        self.define_s = 0.0
        self.cpu_s = 0.0

    def prepare(self, broker: Broker) -> None:
        """Create the schedulers, and return one second before they are due."""
        if not self._count:
            return
        began = time.monotonic()
        due_s = round(time.time() + _MIN_LEAD_S + 1 + self._count / _DEFINED_PER_S)
        asyncio.run(
            schedules.define(broker.url, self._count, f"{due_s % 60} * * * * *", self._payload)
        )
        self.define_s = time.monotonic() - began
        now = time.time()
        while due_s < now + _MIN_LEAD_S:
            due_s += 60
        self._at_ms = due_s * 1_000
        time.sleep(self._at_ms / 1000 - _BEFORE_S - now)

    def time_burst(self, broker: Broker) -> None:
        """Record the engine's CPU time from just before the burst until every scheduler has fired.

        This includes the jobs of the other queue. Use a low --rate to leave them out.
        """
        if not self._count:
            return
        expected = broker.counted(_FIRED) + self._count
        time.sleep(max(0, self._at_ms / 1000 - _POLL_S - time.time()))
        before, end = broker.cpu_s()["engine"], time.monotonic() + _TIMEOUT_S
        time.sleep(_POLL_S)
        while time.monotonic() < end:
            time.sleep(_POLL_S)
            previous, self.cpu_s = self.cpu_s, broker.cpu_s()["engine"] - before
            # The engine renders the metrics, so reading them while it is busy would slow the burst.
            if self.cpu_s - previous < _POLL_S * _BUSY_SHARE and broker.counted(_FIRED) >= expected:
                return

    def collect(self, broker: Broker) -> None:
        """Record how late each scheduler fired, and check that it fired exactly once."""
        if not self._count:
            return
        fired = self._fired(broker)
        times = Counter(name for name, _ in fired)
        assert len(times) == self._count, f"{self._count - len(times)} schedulers did not fire"
        assert len(fired) == self._count, f"{len(fired) - self._count} ticks fired twice"
        self.lags_ms = [created_ms - self._at_ms for _, created_ms in fired]

    def _fired(self, broker: Broker) -> list[tuple[str, int]]:
        results = asyncio.run(schedules.runs(broker.url))
        return [(name, created_ms) for name, tick, created_ms in results if tick == self._at_ms]
