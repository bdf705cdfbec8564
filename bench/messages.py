"""Messages between the benchmark harness and its client processes."""

import random

import msgspec

QUEUE = "bench"
WARM_UP = 1 << 31
"""Job numbers at or above this value belong to the warm-up and are not measured."""
MAX_ATTEMPTS = 5
"""The standard job sets this limit and carries a trace header, as jobs in production do."""


def trace_headers() -> dict[str, str]:
    """Return the W3C trace context of a new trace."""
    return {"traceparent": f"00-{random.getrandbits(128):032x}-{random.getrandbits(64):016x}-01"}


class ProducerConfig(msgspec.Struct, frozen=True):
    """The configuration of a producer.

    The modes "add", "bulk" and "flow" keep `inflight` calls open. The mode "rate" adds `rate` jobs
    per second without waiting for responses, offset by `phase` times the interval. The mode
    "grouped" is like "add", but cycles through `groups` groups that belong to this producer. The
    mode "blocking" uses the library's blocking API, if it has one. The producer adds `warm_up` jobs
    before it reports that it is ready.
    """

    index: int
    mode: str
    jobs: int
    payload: int
    inflight: int = 1
    batch: int = 100
    rate: float = 0.0
    phase: float = 0.0
    groups: int = 0
    warm_up: int = 8


class WorkerConfig(msgspec.Struct, frozen=True):
    """The configuration of a worker. It counts its jobs in slot `index` of the shared file `tally`.

    `keep_completed` is the number of completed jobs to retain, for systems whose workers delete
    them. 0 retains all.
    """

    index: int
    tally: str
    concurrency: int
    keep_completed: int = 0
    prefetch: int | None = None
    handler_ms: int = 0


class Produced(msgspec.Struct, frozen=True):
    """A producer's results, including the acknowledgement latency of each job."""

    acked: int
    began_ns: int
    ended_ns: int
    cpu_s: float
    ack_us: list[int]


class Worked(msgspec.Struct, frozen=True):
    """A worker's results. Each handled job has a key (producer << 32 | n), a latency and a start
    time.
    """

    keys: list[int]
    wait_us: list[int]
    started_ns: list[int]
    cpu_s: float
