"""Metrics for the attempts of each job name. The number of names is limited, because some
applications generate them.
"""

from collections import defaultdict
from typing import Final

from anvilmq_broker import metrics
from anvilmq_broker.metrics import Counter, Histogram, Labels

MAX_NAMES_PER_QUEUE: Final = 100
MAX_NAMES: Final = 1_000
FAILURES: Final = ("failed", "timed_out", "stalled")
"""The outcomes of an attempt that count as failures."""


class NameMetrics:
    """Counts and times attempts by queue and job name. Each `queue` argument is a queue's label."""

    def __init__(self) -> None:
        self._names: defaultdict[str, set[str]] = defaultdict(set)
        self._name_count = 0
        self._attempts = Counter(
            "anvilmq_job_name_attempts_total",
            "Finished job attempts, by job name and outcome. The outcomes `failed`, `timed_out` and `stalled`"
            " are failures. The others are `completed`, `released`, `awaits_children`, `cancelled` and `suspended`."
            " The first 100 names of each queue are labelled, up to 1,000 in total, and others share `_other`."
            " A durable step's failure counts only if it ends the attempt.",
            "queue",
            "name",
            "outcome",
        )
        self._run = Histogram(
            "anvilmq_job_name_run_seconds",
            "Duration of job attempts, with six buckets from 0.1 seconds to 1 hour. Names are labelled as in"
            " `anvilmq_job_name_attempts_total`.",
            "queue",
            "name",
            bounds=(0.1, 1, 10, 60, 600, 3600),
        )

    def labels(self, queue: str, name: str) -> Labels:
        """Return the (queue, name) labels for a job name. A new name becomes `_other` once a limit
        has been reached.

        This also creates the name's failure counters at zero, so call it when a job starts.
        Prometheus sees the first failure as an increase only if its series already exists.
        """
        names = self._names[queue]
        if name in names:
            return queue, name
        if (
            queue != metrics.OTHER
            and len(names) < MAX_NAMES_PER_QUEUE
            and self._name_count < MAX_NAMES
        ):
            names.add(name)
            self._name_count += 1
        else:
            name = metrics.OTHER
        for outcome in FAILURES:
            self._attempts.values.setdefault((queue, name, outcome), 0.0)
        return queue, name

    def record(self, queue: str, name: str, outcome: str, seconds: float, times: int) -> None:
        """Count attempts that have the same outcome and duration."""
        labels = self.labels(queue, name)
        self._attempts.add((*labels, outcome), times)
        self._run.observe(seconds, labels, times)

    def forget(self, queue: str) -> None:
        """Drop a queue's series, so that other names can have labels."""
        self._name_count -= len(self._names.pop(queue, ()))
        metrics.drop_series(self, "queue", queue)
