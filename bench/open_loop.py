"""Measures latency while jobs arrive at a fixed rate.

Latency runs from the time a job was due to be added until its handler starts, so a stalled broker
cannot hide delays by slowing the producers. A backlog slope of 0 means that the workers keep up.
"""

import argparse
import statistics

from bench import harness, report

NAME = "p3"
ABOUT = "open loop: fixed arrival rates, end-to-end latency, slope of the backlog"

_COLUMNS = [
    report.Column("rate", "completed jobs/s"),
    report.Column("slope", "backlog slope jobs/s", 2),
    report.Column("p50_ms", "end to end p50 ms", 1),
    report.Column("p99_ms", "p99", 1),
    report.Column("worst_ms", "worst", 1),
    report.Column("ack_p50_ms", "ack p50 ms", 1),
    report.Column("ack_p99_ms", "p99", 1),
    report.Column("engine_us", "engine CPU µs/job", 1),
    report.Column("flush_us", "flush µs"),
]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--rates", type=float, nargs="+", default=[250, 400, 1000, 2000], help="arrivals per second"
    )
    parser.add_argument("--seconds", type=float, default=60, help="length of a run (default 60)")
    parser.add_argument("--producers", type=int, default=4)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--concurrency", type=int, default=16, help="slots per worker (default 16)")
    parser.set_defaults(runs=3)


def run(options: argparse.Namespace) -> report.Result:
    cases = [
        report.Case(f"{rate:g} jobs/s", [_run_once(options, rate) for _ in range(options.runs)])
        for rate in options.rates
    ]
    return report.Result(NAME, f"Open loop, {options.seconds:g} s per run", _COLUMNS, cases)


def _run_once(options: argparse.Namespace, rate: float) -> dict[str, float]:
    load = harness.Load(
        mode="rate",
        jobs=int(rate * options.seconds),
        payload=options.payload,
        producers=options.producers,
        workers=options.workers,
        rate=rate,
        concurrency=options.concurrency,
    )
    outcome = harness.measure(load, options.directory)
    return {
        "rate": outcome.rate,
        "slope": slope(outcome.backlog, options.seconds),
        "p50_ms": report.percentile(outcome.wait_us, 0.5) / 1e3,
        "p99_ms": report.percentile(outcome.wait_us, 0.99) / 1e3,
        "worst_ms": max(outcome.wait_us) / 1e3,
        "ack_p50_ms": report.percentile(outcome.ack_us, 0.5) / 1e3,
        "ack_p99_ms": report.percentile(outcome.ack_us, 0.99) / 1e3,
        "engine_us": outcome.cpu_us("engine"),
        "flush_us": outcome.flush_us,
    }


def slope(backlog: list[tuple[float, float, int]], seconds: float) -> float:
    """Return the backlog's growth in jobs per second, ignoring the first second."""
    points = [(at, due - handled) for at, due, handled in backlog if 1 <= at <= seconds]
    if len(points) < 2:
        return float("nan")
    return statistics.linear_regression(*zip(*points, strict=True)).slope
