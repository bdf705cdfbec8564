"""Metrics for the runs of each flow template. The number of labelled templates is limited."""

from typing import Final

from anvilmq_broker import metrics
from anvilmq_broker.domain.state import State
from anvilmq_broker.engine.metrics import queue_labels
from anvilmq_broker.metrics import Counter, Histogram
from anvilmq_broker.store import protocol
from anvilmq_broker.store.store import SqlStore

IN_USE_MS: Final = 3_600_000
"""How long a template is sure to keep its label after a run, so that alerts can see that run."""
MAX_CANDIDATES: Final = 1_000
"""The number of defined templates, and of those that have just run, that one scrape considers."""
_END_STATES: Final = (State.COMPLETED, State.FAILED, State.CANCELLED)


class TemplateMetrics:
    """Counts and times finished runs by template."""

    def __init__(self) -> None:
        self._labels = metrics.QueueNames()
        self._ran_since_scrape: set[str] = set()
        self._in_use_until_ms: dict[str, float] = {}
        self._runs = Counter(
            "anvilmq_template_runs_total",
            "Finished runs of flow templates. Up to 200 templates are labelled by name, and others as `_other`."
            " A template that has been deleted or has not run for an hour gives its label to one that needs it.",
            "template",
            "state",
        )
        self._run = Histogram(
            "anvilmq_template_run_seconds",
            "Time from the start of a template's run until it finished, with buckets from 1 second to 1 day.",
            "template",
            bounds=(1, 5, 15, 60, 300, 900, 1800, 3600, 7200, 14_400, 43_200, 86_400),
        )

    def run_ended(self, effect: protocol.TemplateRunEnded) -> None:
        """Count a template's run and record its duration."""
        label = self._label(effect.template)
        self._runs.add((label, State(effect.state).name.lower()))
        self._run.observe(max(0, effect.elapsed_ms) / 1000, (label,))
        if label != metrics.OTHER or len(self._ran_since_scrape) < MAX_CANDIDATES:
            self._ran_since_scrape.add(effect.template)

    def reassign_labels(self, store: SqlStore, monotonic_ms: float) -> None:
        """Give labels to templates that have none, at the expense of deleted and unused ones."""
        self._in_use_until_ms = {
            name: until_ms
            for name, until_ms in self._in_use_until_ms.items()
            if until_ms > monotonic_ms and name in self._labels
        }
        self._in_use_until_ms |= dict.fromkeys(self._ran_since_scrape, monotonic_ms + IN_USE_MS)
        self._ran_since_scrape.clear()
        labelled = dict.fromkeys(self._labels)
        if len(labelled) < metrics.MAX_QUEUES:
            return
        defined = set(store.template_names(MAX_CANDIDATES))
        in_use = self._in_use_until_ms
        for giver, taker in queue_labels.definition_transfers(labelled, defined, in_use):
            self._labels.release(giver)
            metrics.drop_series(self, "template", giver)
            self._label(taker)

    def _label(self, template: str) -> str:
        label = self._labels(template)
        # Prometheus sees the first failure as an increase only if its series already exists.
        for state in _END_STATES:
            self._runs.add((label, state.name.lower()), 0)
        return label
