"""The loads of the comparison, and the figures that are derived from a run."""

from itertools import pairwise
from typing import NamedTuple

from msgspec.structs import replace

from bench import open_loop, report
from bench.harness import Load, Outcome


class Workload(NamedTuple):
    """A load, the systems that AnvilMQ is compared with, and the keys of the figures to compare."""

    title: str
    load: Load
    peers: tuple[str, ...]
    compared: tuple[str, ...] = ("rate",)


MODES = ("add", "blocking", "rate", "bulk", "grouped", "flow")
WARM_UP_JOBS = 1_000
_ONE_PAIR = Load(
    "add", jobs=30_000, payload=1024, producers=1, workers=1, concurrency=100, warm_up=WARM_UP_JOBS
)
_FOUR_PAIRS = replace(_ONE_PAIR, producers=4, workers=4, concurrency=50, warm_up=WARM_UP_JOBS // 4)
_GROUPS = replace(_FOUR_PAIRS, mode="grouped", inflight=64, groups=125)
_SEQUENTIAL = replace(_ONE_PAIR, jobs=1_500)
_ONE_SLOT = replace(
    _ONE_PAIR, jobs=2_000, inflight=64, concurrency=1, prefetch=0, warm_up=0, drain=True
)
_OTHERS = ("graphile", "nats", "nats-always")
_BULLMQ = ("bullmq", "bullmq-always")
_OPEN_LOOP_S = 5

WORKLOADS = {
    "sequential": Workload(
        "One add at a time, 2 clients", _SEQUENTIAL, (*_BULLMQ, *_OTHERS, "stubs")
    ),
    "blocking": Workload(
        "One blocking add at a time, 2 clients",
        replace(_SEQUENTIAL, mode="blocking"),
        ("bullmq-always", "celery", "dramatiq"),
    ),
    "single": Workload(
        "Single adds, 64 in flight, 2 clients",
        replace(_ONE_PAIR, inflight=64),
        (*_BULLMQ, "groupmq", *_OTHERS, "stubs"),
        ("rate", "p99_ms"),
    ),
    "web": Workload(
        "16 processes that each wait for every add",
        replace(_ONE_PAIR, jobs=4_800, producers=16, warm_up=64),
        ("bullmq-always",),
        ("rate", "add_rate", "p50_ms"),
    ),
    "drain": Workload(
        "A backlog and a worker with one slot",
        _ONE_SLOT,
        ("bullmq-layer", "groupmq-layer", "bullmq-always", "groupmq-always"),
    ),
    **{
        name: Workload(
            f"A backlog of {ms} ms jobs and one slot with `prefetch: {prefetch}`",
            replace(_ONE_SLOT, jobs=jobs, prefetch=prefetch, handler_ms=ms),
            ("bullmq-layer", "bullmq-always"),
        )
        for name, jobs, prefetch, ms in (
            ("drain-10ms", 400, 0, 10),
            ("prefetch", 400, 32, 10),
            ("prefetch-empty", 2_000, 32, 0),
        )
    },
    "single-8": Workload(
        "Single adds, 64 in flight, 8 clients", replace(_FOUR_PAIRS, inflight=16), ("bullmq",)
    ),
    "single-deep": Workload(
        "Single adds, 512 in flight, 2 clients",
        replace(_ONE_PAIR, inflight=512, concurrency=300),
        ("bullmq",),
    ),
    "bulk": Workload(
        "Bulk adds of 100, 2 clients", replace(_ONE_PAIR, mode="bulk"), (*_BULLMQ, *_OTHERS)
    ),
    "bulk-8": Workload(
        "Bulk adds of 100, 8 clients", replace(_FOUR_PAIRS, mode="bulk"), ("bullmq",)
    ),
    "groups": Workload(
        "500 ordered groups, 8 clients",
        _GROUPS,
        ("groupmq", "groupmq-batched", "groupmq-always"),
    ),
    "group-backlog": Workload(
        "A backlog in each of 500 ordered groups, 4 workers",
        replace(_GROUPS, warm_up=0, drain=True),
        ("groupmq", "groupmq-always"),
    ),
    "flows": Workload(
        "Flows of 20, 2 clients",
        replace(_ONE_PAIR, mode="flow", batch=20, inflight=16),
        ("bullmq",),
    ),
    "sustained": Workload(
        "Single adds with retention, 2 clients",
        replace(_ONE_PAIR, jobs=100_000, inflight=64, keep_completed=10_000),
        ("bullmq",),
    ),
    **{
        f"rate-{rate}": Workload(
            f"{rate:,} jobs per second, 8 clients",
            replace(_FOUR_PAIRS, mode="rate", rate=rate, jobs=rate * _OPEN_LOOP_S, concurrency=16),
            ("bullmq-always",),
            ("p99_ms", "cpu_us"),
        )
        for rate in (250, 350, 400, 2_000)
    },
    "latency": Workload(
        "One job every 10 ms, 2 clients",
        replace(_ONE_PAIR, mode="rate", rate=100, jobs=300, concurrency=16),
        ("bullmq-always", "graphile", "nats-always", "stubs"),
        ("p50_ms", "cpu_us"),
    ),
    "memory": Workload(
        "1,000,000 waiting jobs",
        replace(
            _ONE_PAIR, mode="bulk", jobs=1_000_000, batch=500, inflight=2, workers=0, warm_up=8
        ),
        ("bullmq",),
        ("rss_mib",),
    ),
}

COLUMNS = [
    report.Column("rate", "jobs/s"),
    report.Column("add_rate", "adds/s"),
    report.Column("commits", "commits/job", 2),
    report.Column("p50_ms", "p50 ms", 1),
    report.Column("p99_ms", "p99 ms", 1),
    report.Column("slope", "backlog growth/s", 1),
    report.Column("rss_mib", "server MiB"),
    report.Column("startup", "startup ÷ empty", 2),
    report.Column("cpu_us", "CPU µs/job"),
    report.Column("engine", "engine or server"),
    report.Column("gateway", "gateway"),
    report.Column("producers", "producers"),
    report.Column("workers", "workers"),
    report.Column("reordered", "out of order"),
]


def figures(load: Load, outcome: Outcome) -> dict[str, float]:
    cpu = {part: outcome.cpu_us(part) for part in outcome.cpu_s}
    measured = {
        "rate": outcome.rate,
        "add_rate": outcome.jobs / outcome.add_seconds,
        "p50_ms": report.percentile(outcome.wait_us, 0.5) / 1e3,
        "p99_ms": report.percentile(outcome.wait_us, 0.99) / 1e3,
        "cpu_us": sum(cpu.values()),
        **cpu,
    }
    if outcome.commits:
        measured["commits"] = outcome.commits / outcome.jobs
    if load.rate:
        measured["slope"] = open_loop.slope(outcome.backlog, load.jobs / load.rate)
    if load.groups:
        measured["reordered"] = _count_reordered(outcome.start_order, load.groups)
    return measured


def _count_reordered(keys: list[int], groups: int) -> int:
    by_group: dict[tuple[int, int], list[int]] = {}
    for key in keys:
        producer, n = divmod(key, 1 << 32)
        by_group.setdefault((producer, n % groups), []).append(n)
    return sum(
        later < earlier for started in by_group.values() for earlier, later in pairwise(started)
    )
