"""A guided tour on the kind cluster: a schedule, a graph, a failure and the dashboard."""

import json
import shlex
import socket
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final
from urllib.parse import urlsplit

from tools.cluster import examples, images, lifecycle, relay, settings
from tools.cluster.commands import CommandError, progress, reporting_activity, run
from tools.cluster.engine import MANIFESTS
from tools.cluster.kubectl import Kubectl

NAMESPACE: Final = "demo"
_DASHBOARD_PORT: Final = 8780
_WAIT: Final = "--timeout=5m"
_INTRODUCTION: Final = """\
This tour builds AnvilMQ, installs it on a local kind cluster, and shows a schedule, a graph, a failure and the
dashboard. Preparing the cluster takes about 3 minutes, or up to 10 the first time. The tour takes about 3 more.
Your kubeconfig is not read or changed. Press Ctrl-C at any time to stop and clean up.
"""
_COMMANDS_TO_TRY: Final = (
    "get anvilmq,pods",
    "describe jobscheduler hello",
    "anvilmq job list",
    "anvilmq schedule preview nightly-sales",
    """patch jobscheduler hello --type=merge --patch '{"spec": {"suspend": true}}'""",
    "anvilmq doctor",
)
_kubectl: Final = Kubectl(NAMESPACE)


def main() -> None:
    """Provide a cluster, give the tour, and serve the dashboard until Ctrl-C."""
    print(_INTRODUCTION, flush=True)
    # Listen before entering the cluster's network, which a browser may be unable to reach.
    with relay.listen(_DASHBOARD_PORT) as listener:
        try:
            with lifecycle.running(), _namespace():
                _tour(listener)
        except KeyboardInterrupt:
            progress("Stopped")


@contextmanager
def _namespace() -> Iterator[None]:
    with reporting_activity():
        _kubectl("delete", "namespace", NAMESPACE, "--ignore-not-found")
    _kubectl("create", "namespace", NAMESPACE)
    try:
        yield
    finally:
        print(flush=True)
        progress(f"Stopping the tour and deleting the namespace {NAMESPACE!r}")
        _kubectl.run("delete", "namespace", NAMESPACE, "--wait=false")


def _tour(listener: socket.socket) -> None:
    _schedule()
    _graph()
    _failure()
    _heading("4 of 4: Explore")
    with _dashboard(listener) as (url, process):
        _say(
            "The dashboard shows the same queues, jobs, flows and schedules. This URL signs you in:"
        )
        _indented(url)
        _say(
            "To try kubectl, paste these commands into another terminal. The alias selects the tour's cluster."
        )
        alias = shlex.quote(shlex.quote(str(settings.ROOT / "tools" / "kind-kubectl")))
        _indented(
            "\n".join(
                [
                    f"alias kubectl={alias}",
                    *(f"kubectl {text} -n demo" for text in _COMMANDS_TO_TRY),
                ]
            )
        )
        _say("To install AnvilMQ on your own cluster, see docs/howto/install-on-kubernetes.md.")
        _say("Press Ctrl-C to stop and clean up.")
        raise CommandError(f"the dashboard stopped unexpectedly:\n{process.communicate()[1]}")


def _schedule() -> None:
    _heading("1 of 4: A schedule")
    _say(
        "A JobScheduler runs a pod of any image on a cron schedule, like a CronJob. This is "
        "examples/kubernetes/hello.yaml, with a local image and a run every 15 seconds."
    )
    _apply(
        (examples.DIRECTORY / "hello.yaml").read_text().replace('"* * * * *"', '"*/15 * * * * *"')
    )
    with _waiting(
        "Waiting for the operator to start a broker, and for the first run (about a minute)"
    ):
        _kubectl.wait("--for=condition=RunsHealthy", "jobscheduler/hello", timeout=300)
    _show("get", "jobschedulers")
    job_id = _run(
        "anvilmq", "job", "list", "--state=completed", "--limit=1", "--output=name"
    ).strip()
    _show("anvilmq", "job", "logs", job_id)


def _graph() -> None:
    _heading("2 of 4: A graph")
    _say(
        "A FlowTemplate is a graph of steps. This one lists files, converts them in parallel, checks them and waits "
        "for approval. The rest of examples/kubernetes/graph.yaml adds a nightly schedule and a pod for each step."
    )
    manifest = (examples.DIRECTORY / "graph.yaml").read_text()
    _apply(manifest, shown=manifest[manifest.index("apiVersion") : manifest.index("---")])
    flow_id = _start_now("nightly-sales")
    _say("The approval can be given before the step is reached.")
    _show("anvilmq", "flow", "approve", flow_id, "approve")
    with _waiting("Waiting for five pods to run (about 30 seconds)"):
        _run("anvilmq", "flow", "watch", flow_id, _WAIT)
    _show("anvilmq", "flow", "steps", flow_id)


def _failure() -> None:
    _heading("3 of 4: A failure")
    _say("This monthly export has a mistake. It needs a variable that the manifest does not set.")
    _apply((MANIFESTS / "demo-failure.yaml").read_text())
    job_id = _start_now("invoices")
    with _waiting("Waiting for both attempts to fail (about 30 seconds)"):
        _wait_for_failure(job_id)
    _say("To find the cause, list the errors, and then read the job's log.")
    _show("anvilmq", "job", "errors")
    _show("anvilmq", "job", "logs", job_id)
    _say("Set the variable, and retry the job.")
    path = "/spec/jobTemplate/pod/spec/containers/0/env"
    patch = [{"op": "add", "path": path, "value": [{"name": "BUCKET", "value": "s3://invoices"}]}]
    _show("patch", "jobscheduler", "invoices", "--type=json", "--patch", json.dumps(patch))
    with _waiting("Waiting for the operator to check the new pod"):
        _kubectl.wait("--for=jsonpath={.status.observedGeneration}=2", "jobscheduler/invoices")
    _show("anvilmq", "job", "retry", job_id)
    with _waiting("Waiting for the job"):
        _run("anvilmq", "job", "wait", job_id, _WAIT)
    _show("anvilmq", "job", "list", "--scheduler=invoices")


@contextmanager
def _dashboard(listener: socket.socket) -> Iterator[tuple[str, subprocess.Popen[str]]]:
    command, pipe = (
        ["kubectl", "anvilmq", "dashboard", "--port=0", "-n", NAMESPACE],
        subprocess.PIPE,
    )
    with subprocess.Popen(
        command, env=settings.environment(), stdout=pipe, stderr=pipe, text=True
    ) as process:
        try:
            assert process.stdout is not None
            url = urlsplit(process.stdout.readline().strip())
            if url.port is None:
                raise CommandError(f"the dashboard did not start:\n{process.communicate()[1]}")
            relay.start(listener, url.port)
            yield url._replace(netloc=f"127.0.0.1:{listener.getsockname()[1]}").geturl(), process
        finally:
            process.kill()


def _start_now(scheduler: str) -> str:
    with _waiting("Waiting for the schedule to be ready"):
        _kubectl.wait("--for=condition=Ready", f"jobscheduler/{scheduler}")
    _say("Start a run now instead of waiting for the schedule.")
    return _show("anvilmq", "schedule", "run", scheduler).strip()


def _wait_for_failure(job_id: str) -> None:
    try:
        _run("anvilmq", "job", "wait", job_id, _WAIT)
    except CommandError as error:
        if "BUCKET" not in str(error):
            raise


def _apply(manifest: str, shown: str = "") -> None:
    manifest = manifest.replace("busybox:1.37", images.STOCK)
    _indented(shown or manifest[manifest.index("apiVersion") :])
    _show("apply", "-f", "-", stdin=manifest)


def _show(*args: str, stdin: str = "") -> str:
    """Print a kubectl command as the user would type it, and then its output."""
    print(f"  $ kubectl {shlex.join(args)} -n {NAMESPACE}", flush=True)
    output = _run(*args, stdin=stdin)
    _indented(output)
    return output


def _run(*args: str, stdin: str = "") -> str:
    return run("kubectl", *args, "-n", NAMESPACE, stdin=stdin)


@contextmanager
def _waiting(message: str) -> Iterator[None]:
    progress(message)
    with reporting_activity():
        yield
    print(flush=True)


def _heading(title: str) -> None:
    if sys.stdin.isatty() and sys.stdout.isatty():
        print(f"Press Enter for part {title}", end=" ", flush=True)
        sys.stdin.readline()
    print(f"\nPart {title}\n{'=' * len(f'Part {title}')}\n", flush=True)


def _say(text: str) -> None:
    print(textwrap.fill(text, 100, break_on_hyphens=False), end="\n\n", flush=True)


def _indented(text: str) -> None:
    print(textwrap.indent(text.rstrip(), "  "), end="\n\n", flush=True)
