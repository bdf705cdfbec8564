"""Collects metrics in each broker process and merges them for Prometheus.

These collectors run on the hot path. Unlike those in prometheus-client, they take no locks and can
record many equal observations in one call. The supervisor merges the snapshots and formats them
with prometheus-client.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final

import msgspec

SECONDS: Final = (
    0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0, 900.0, 3600.0,
)  # fmt: skip
"""Bucket bounds for durations, from 1 ms to 1 hour."""
COUNTS: Final = (1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1000.0)
"""Bucket bounds for batch sizes."""
MAX_QUEUES: Final = 200
OTHER: Final = "_other"

Labels = tuple[str, ...]


class Sample(msgspec.Struct, frozen=True, array_like=True):
    """The value of a metric for one combination of labels.

    For a histogram, `value` is the sum and `buckets` holds non-cumulative counts, ending with the
    +Inf bucket.
    """

    labels: list[str]
    value: float = 0.0
    buckets: list[int] = []


class Family(msgspec.Struct, frozen=True, array_like=True):
    """A metric and its samples. `kind` is "counter", "gauge" or "histogram". Only histograms have
    `bounds`.
    """

    name: str
    kind: str
    help: str
    label_names: list[str]
    samples: list[Sample]
    bounds: list[float] = []


Snapshot = list[Family]


class Counter:
    """A metric that only increases."""

    __slots__ = ("help", "kind", "label_names", "name", "values")

    def __init__(self, name: str, help: str, *label_names: str, kind: str = "counter") -> None:
        self.name, self.help, self.label_names, self.kind = name, help, label_names, kind
        self.values: dict[Labels, float] = {}

    def add(self, labels: Labels = (), amount: float = 1.0) -> None:
        """Increase the value for these labels."""
        values = self.values
        values[labels] = values.get(labels, 0.0) + amount

    def family(self) -> Family:
        """Return a serializable copy of the current values."""
        samples = [Sample(list(labels), value) for labels, value in self.values.items()]
        return Family(self.name, self.kind, self.help, list(self.label_names), samples)


class Gauge(Counter):
    """A metric that can increase and decrease."""

    __slots__ = ()

    def __init__(self, name: str, help: str, *label_names: str) -> None:
        super().__init__(name, help, *label_names, kind="gauge")

    def set(self, value: float, labels: Labels = ()) -> None:
        """Set the value for these labels."""
        # A bool passes for a float in type checks, but the supervisor could not decode it.
        self.values[labels] = float(value)


class _Buckets:
    __slots__ = ("counts", "sum")

    def __init__(self, size: int) -> None:
        self.counts = [0] * size
        self.sum = 0.0


class Histogram:
    """A metric that counts observations in buckets."""

    __slots__ = ("bounds", "help", "label_names", "name", "samples")

    def __init__(
        self, name: str, help: str, *label_names: str, bounds: Sequence[float] = SECONDS
    ) -> None:
        self.name, self.help, self.label_names, self.bounds = name, help, label_names, bounds
        self.samples: dict[Labels, _Buckets] = {}

    def observe(self, value: float, labels: Labels = (), times: int = 1) -> None:
        """Record a value, optionally several times."""
        buckets = self.samples.get(labels)
        if buckets is None:
            buckets = self.samples[labels] = _Buckets(len(self.bounds) + 1)
        buckets.counts[bisect_left(self.bounds, value)] += times
        buckets.sum += value * times

    def counts(self, labels: Labels) -> list[int]:
        """Return the number of observations in each bucket."""
        buckets = self.samples.get(labels)
        return buckets.counts if buckets else [0] * (len(self.bounds) + 1)

    def family(self) -> Family:
        """Return a serializable copy of the current values."""
        samples = [
            Sample(list(labels), b.sum, list(b.counts)) for labels, b in self.samples.items()
        ]
        return Family(
            self.name, "histogram", self.help, list(self.label_names), samples, list(self.bounds)
        )


class QueueNames:
    """Limits label cardinality. Queues beyond the first MAX_QUEUES share `_other`."""

    __slots__ = ("_names",)

    def __init__(self) -> None:
        self._names: dict[str, str] = {}

    def __contains__(self, queue: str) -> bool:
        return queue in self._names

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def release(self, queue: str) -> bool:
        """Free a queue's label, and return whether it had one."""
        return self._names.pop(queue, None) is not None

    def has_own_label(self, queue: str) -> bool:
        """Return whether all of the queue's activity so far was recorded under its own name."""
        return queue in self._names or len(self._names) < MAX_QUEUES

    def __call__(self, queue: str) -> str:
        """Return the label value for a queue."""
        name = self._names.get(queue)
        if name is None:
            if len(self._names) >= MAX_QUEUES:
                return OTHER
            name = self._names[queue] = queue
        return name


def collect(owner: object) -> Snapshot:
    """Return the named metrics among an object's attributes, so that defining one exports it."""
    return [
        value.family()
        for value in vars(owner).values()
        if isinstance(value, Counter | Histogram) and value.name
    ]


def drop_series(owner: object, label: str, value: str) -> None:
    """Remove the series whose first label has this value, from an object's metric attributes."""
    for metric in vars(owner).values():
        if isinstance(metric, Counter | Histogram) and metric.label_names[:1] == (label,):
            series = metric.values if isinstance(metric, Counter) else metric.samples
            for labels in [labels for labels in series if labels[0] == value]:
                del series[labels]


def merge(snapshots: Iterable[Snapshot]) -> Snapshot:
    """Combine the snapshots of several processes, summing samples with the same name and labels."""
    merged: dict[str, tuple[Family, dict[Labels, Sample]]] = {}
    for snapshot in snapshots:
        for family in snapshot:
            _, samples = merged.setdefault(family.name, (family, {}))
            for sample in family.samples:
                labels = tuple(sample.labels)
                earlier = samples.get(labels)
                samples[labels] = sample if earlier is None else _sum(earlier, sample)
    return [
        msgspec.structs.replace(family, samples=list(samples.values()))
        for family, samples in merged.values()
    ]


def _sum(one: Sample, other: Sample) -> Sample:
    buckets = [a + b for a, b in zip(one.buckets, other.buckets, strict=True)]
    return Sample(one.labels, one.value + other.value, buckets)


def render(snapshot: Snapshot) -> str:
    """Format a snapshot in the Prometheus text format."""
    # Only the supervisor renders metrics, so the other processes do not pay for this import.
    from prometheus_client import Metric, generate_latest
    from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
    from prometheus_client.registry import Collector

    def convert(family: Family) -> Metric:
        if family.kind == "histogram":
            histogram = HistogramMetricFamily(family.name, family.help, labels=family.label_names)
            # Queries match the `le` label as a string, so whole numbers must be written as "5"
            # rather than "5.0".
            bounds = [*(f"{bound:g}" for bound in family.bounds), "+Inf"]
            for sample in family.samples:
                buckets = list(zip(bounds, accumulate(sample.buckets), strict=True))
                histogram.add_metric(sample.labels, buckets, sample.value)
            return histogram
        metric_type = CounterMetricFamily if family.kind == "counter" else GaugeMetricFamily
        metric = metric_type(family.name, family.help, labels=family.label_names)
        for sample in family.samples:
            metric.add_metric(sample.labels, sample.value)
        return metric

    class SnapshotCollector(Collector):
        def collect(self) -> Iterable[Metric]:
            return map(convert, snapshot)

    return generate_latest(SnapshotCollector()).decode()
