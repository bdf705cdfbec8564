"""Starts one checkout's operator and broker on a new control plane."""

import json
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.audit import AuditLog
from bench.broker import Broker
from bench.pod_scale import control_plane, runner
from bench.pod_scale.control_plane import HOST, NAMESPACE
from bench.pod_scale.kubelet import Kubelet
from bench.pod_scale.runner import Runner
from tests.e2e.kubernetes import resources
from tests.e2e.kubernetes.operator_.process import Credentials, OperatorProcess
from tools.cluster import chart
from tools.cluster.commands import progress, run
from tools.cluster.kubectl import Kubectl, Object

_OPERATOR_ACCOUNT: Final = "anvilmq-operator"
_POLL_S: Final = 0.5
_PROGRESS_S: Final = 10.0
_STUCK_S: Final = 180.0


@dataclass(frozen=True)
class Installation:
    """The running parts. The runner starts only on request, because its Deployment needs a resource
    with a pod.
    """

    kubectl: Kubectl
    kubelet: Kubelet
    broker: Broker
    operator: OperatorProcess
    runner: Runner
    operator_audit: AuditLog
    runner_audit: AuditLog

    def create(self, objects: list[Object]) -> None:
        """Create many objects."""
        for start in range(0, len(objects), 500):
            content = json.dumps(
                {"apiVersion": "v1", "kind": "List", "items": objects[start : start + 500]}
            )
            self.kubectl("create", "--validate=false", "-f", "-", stdin=content)
            progress(
                f"Created {min(start + 500, len(objects)):,} of {len(objects):,} {objects[0]['kind']}s"
            )

    def wait(self, is_done: Callable[[], object], describe: Callable[[], str]) -> None:
        """Print progress until `is_done` returns a true value. Fail if the description stops
        changing.
        """
        changed_at = printed_at = time.monotonic()
        last = ""
        while not is_done():
            self.kubelet.check()
            self.runner.check()
            now, description = time.monotonic(), describe()
            if description != last:
                changed_at, last = now, description
            assert now - changed_at < _STUCK_S, (
                f"no progress for {_STUCK_S:.0f} seconds: {description}"
            )
            if now - printed_at >= _PROGRESS_S:
                printed_at = now
                progress(description)
            time.sleep(_POLL_S)

    def rest(self, seconds: float, activity: str) -> None:
        """Let time pass, and print how much remains."""
        end = time.monotonic() + seconds
        self.wait(
            lambda: time.monotonic() >= end,
            lambda: f"{activity}: {end - time.monotonic():.0f} seconds left",
        )


@contextmanager
def running(directory: Path, python: str, pods: int, parallelism: int) -> Iterator[Installation]:
    """Start the version that is installed for `python`, with limits that allow a loop of the given
    size.
    """
    source = Path(
        run(python, "-c", "import anvilmq_operator; print(anvilmq_operator.__file__)").strip()
    )
    progress(f"Starting a control plane for {source.parents[2]}")
    with ExitStack() as stack:
        plane = stack.enter_context(
            control_plane.running(directory, source.parents[2] / "charts" / "anvilmq")
        )
        kubelet = Kubelet(plane)
        stack.enter_context(kubelet.running())
        broker = Broker(directory, python=python)
        # The flow's root and the loop itself count as jobs too.
        broker.settings["ANVILMQ_MAX_FLOW_NODES"] = str(max(1_000, pods + 2))
        stack.enter_context(broker)
        operator = OperatorProcess(
            Credentials(
                plane.account_directory(chart.NAMESPACE, _OPERATOR_ACCOUNT),
                (HOST, plane.port),
                None,
            ),
            broker_address=broker.url,
            inline_handlers=1,
            runner_image="bench.local/operator:1",
            runner_defaults=json.dumps({"concurrency": max(100, parallelism)}),
        )
        operator.python = python
        stack.callback(operator.kill)
        operator.start()
        plane.kubectl.apply(resources.broker())
        plane.kubectl.wait_for_reason(resources.BROKER, "Available")
        pod_runner = Runner(plane, python, broker.url)
        stack.callback(pod_runner.kill)
        yield Installation(
            plane.kubectl,
            kubelet,
            broker,
            operator,
            pod_runner,
            AuditLog(
                plane.audit_log, f"system:serviceaccount:{chart.NAMESPACE}:{_OPERATOR_ACCOUNT}"
            ),
            AuditLog(plane.audit_log, f"system:serviceaccount:{NAMESPACE}:{runner.ACCOUNT}"),
        )
