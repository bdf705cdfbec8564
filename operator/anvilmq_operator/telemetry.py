"""Operator metrics and logging."""

import logging
import sys
from importlib import metadata

import structlog
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, generate_latest


class Telemetry:
    """The operator's Prometheus metrics, in a dedicated registry."""

    def __init__(self) -> None:
        self.registry = CollectorRegistry()
        self.reconcile_seconds = Histogram(
            "anvilmq_operator_reconcile_seconds",
            "Duration of each reconciliation.",
            ["kind"],
            registry=self.registry,
            buckets=(0.005, 0.02, 0.1, 0.5, 2, 10, 60, 600),
        )
        self.reconcile_errors = self._counter(
            "reconcile_errors", "Reconciliations that failed.", "kind"
        )
        self.watch_age_seconds = self._gauge(
            "watch_age_seconds",
            "Time since the operator last received a watch event or verified its cache against the API server.",
            "kind",
        )
        self.api_requests = self._counter(
            "api_requests", "Requests to the API server.", "verb", "code"
        )
        self.broker_rpc = self._counter("broker_rpc", "RPCs sent to brokers.", "method", "code")
        self.objects = self._gauge("objects", "Number of custom resources.", "kind", "ready")
        self.drift = self._counter(
            "drift",
            "Inconsistencies corrected by the operator's periodic checks against brokers and the API server.",
            "kind",
            "action",
        )
        self.overdue = self._gauge(
            "scheduler_overdue_timestamp_seconds",
            "Unix time from which a JobScheduler is overdue. Unlike the broker's metric, it remains while the broker is down.",
            "scheduler_namespace",
            "scheduler",
        )
        self.lost_nodes = self._gauge(
            "broker_node_lost",
            "1 while a broker's volume is held by a node that is not responding.",
            "broker_namespace",
            "lost_node",
        )
        self.lost_data = self._gauge(
            "broker_data_lost",
            "1 while a Broker's DataIntact condition is False, with the condition's reason.",
            "broker_namespace",
            "reason",
        )
        self.upgrades = self._gauge(
            "broker_upgrade",
            "1 for each Broker whose upgrade to the default image is waiting, upgrading or failed.",
            "broker_namespace",
            "state",
        )
        self.notices = self._counter(
            "notices", "Attempts to send a notice, by whether it was sent or refused.", "outcome"
        )
        self.notices_failing = self._gauge(
            "notices_failing",
            "1 while a namespace has a notice that cannot be sent.",
            "notice_namespace",
        )
        self.pool_replicas = self._gauge(
            "pool_replicas", "Desired replicas of all WorkerPools together."
        )
        self.pool_scalings = self._counter(
            "pool_scalings", "Changes to the size of a WorkerPool.", "direction"
        )
        self.event_loop_lag_seconds = self._gauge(
            "event_loop_lag_seconds", "Scheduling delay of the event loop."
        )
        self.build = self._gauge(
            "build_info", "Always 1. The label holds the operator version.", "version"
        )
        self.build.labels(metadata.version("anvilmq")).set(1)

    def text(self) -> bytes:
        """Render the metrics in the Prometheus text format."""
        return generate_latest(self.registry)

    def _counter(self, name: str, help: str, *labels: str) -> Counter:
        return Counter(f"anvilmq_operator_{name}", help, labels, registry=self.registry)

    def _gauge(self, name: str, help: str, *labels: str) -> Gauge:
        return Gauge(f"anvilmq_operator_{name}", help, labels, registry=self.registry)


def configure_logs(log_level: str, log_format: str) -> None:
    """Configure logging to stderr. Libraries log only warnings and errors."""
    level = getattr(logging, log_level.upper())
    as_json = log_format == "json"
    renderer = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.dev.ConsoleRenderer(colors=False)
    )
    common: list[structlog.typing.Processor] = [
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True, key="ts"),
        structlog.processors.format_exc_info,
    ]
    structlog.configure(
        processors=[structlog.contextvars.merge_contextvars, *common, renderer],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        # Write each line in one call. Unbuffered print() uses two, so lines from different threads
        # could interleave.
        logger_factory=structlog.WriteLoggerFactory(sys.stderr),
        cache_logger_on_first_use=True,
    )
    handler = logging.StreamHandler(sys.stderr)
    handler.setFormatter(
        structlog.stdlib.ProcessorFormatter(
            processors=[structlog.stdlib.ProcessorFormatter.remove_processors_meta, renderer],
            foreign_pre_chain=[structlog.stdlib.add_logger_name, *common],
        )
    )
    logging.basicConfig(level=max(level, logging.WARNING), handlers=[handler], force=True)
    # kopf would otherwise log every watch event. The reconciler logs the important changes.
    logging.getLogger("kopf.objects").setLevel(logging.WARNING)
