"""The workloads of the benchmark. Each one runs once on a new installation."""

import argparse
import json
import time
from collections import Counter
from typing import Final, NamedTuple

from bench import usage
from bench.pod_scale.installation import Installation
from bench.pod_scale.kubelet import NODE
from tests.e2e.kubernetes import resources
from tools.cluster.commands import progress
from tools.cluster.kubectl import Object

_TEMPLATE: Final = "flowtemplate/example"
_RUN: Final = "flowrun/example"
_KEPT_JOBS: Final = 3
"""The number of succeeded Jobs that the default podHistory keeps."""
_KEPT_FAILED_JOBS: Final = 1
_SETTLE_S: Final = 10.0
_DAY_S: Final = 86_400


class Measurement(NamedTuple):
    """The figures of one run, and its requests by verb and resource."""

    figures: dict[str, float]
    requests: dict[str, float]


def loop(system: Installation, options: argparse.Namespace) -> Measurement:
    """Measure the runner from the creation of a loop until it has cleaned up the last Job."""
    kubelet, runner, items = system.kubelet, system.runner, options.items
    job = {"pod": _pod("$(item)", options.pod_seconds)} | (
        {"resultFrom": "LastLine"} if options.result_from else {}
    )
    kubelet.failing = _evenly_spaced(items, options.failing_percent)
    expected = Counter(
        {
            item: options.attempts if item in kubelet.failing else 1
            for item in map(str, range(items))
        }
    )
    total = expected.total()
    kept_jobs = _KEPT_JOBS
    if kubelet.failing:
        job |= {"maxAttempts": options.attempts, "backoff": {"type": "Fixed", "delaySeconds": 1}}
        kept_jobs += _KEPT_FAILED_JOBS
    _prepare_loop(
        system,
        items,
        options.parallelism,
        job,
        {"workspace": {"size": "1Mi"}} if options.workspace else {},
    )
    system.runner_audit.reset()
    cpu_s, began = runner.cpu_s(), time.monotonic()
    system.kubectl.apply(resources.run())

    def describe() -> str:
        starts = Counter(dict(kubelet.starts))  # The kubelet's thread adds to the original.
        assert starts <= expected, f"an item ran again: {(starts - expected).most_common(3)}"
        pods = (
            f"{starts.total():,} of {total:,} pods have started, and {kubelet.exited:,} have exited"
        )
        return f"{pods}; {len(kubelet.finished_jobs):,} finished Jobs remain"

    if options.restart:
        system.wait(lambda: kubelet.exited >= total // 2, describe)
        runner.restart()
    system.wait(lambda: kubelet.exited >= total, describe)
    seconds = time.monotonic() - began
    system.wait(lambda: len(kubelet.finished_jobs) <= kept_jobs, describe)
    system.kubectl.wait("--for=condition=Succeeded", _RUN)
    requests = _divide(system.runner_audit.requests(), total)
    figures = {
        "requests": sum(requests.values()),
        "cpu_ms": (runner.cpu_s() - cpu_s) * 1_000 / total,
        "peak_mib": runner.peak_mib(),
        "finished_jobs": kubelet.peak_finished_jobs,
        "seconds": seconds,
    }
    assert kubelet.starts == expected, (
        f"repeated: {kubelet.starts - expected}, missing: {expected - kubelet.starts}"
    )
    assert len(kubelet.logs_read) == items, (
        f"only {len(kubelet.logs_read)} of {items} logs were read to their end"
    )
    return Measurement(figures, requests)


def quiet(system: Installation, options: argparse.Namespace) -> Measurement:
    """Measure the runner while its pods run without printing anything."""
    kubelet, runner, pods = system.kubelet, system.runner, options.parallelism
    _prepare_loop(system, pods, pods, {"pod": _pod("$(item)", _DAY_S)}, {})
    system.kubectl.apply(resources.run())
    system.wait(
        lambda: len(kubelet.starts) == pods,
        lambda: f"{len(kubelet.starts)} of {pods} pods have started",
    )
    system.rest(_SETTLE_S, "Settling")
    system.runner_audit.reset()
    cpu_s, minutes = runner.cpu_s(), options.quiet_seconds / 60
    system.rest(options.quiet_seconds, "Measuring")
    requests = _divide(system.runner_audit.requests(), minutes)
    assert kubelet.starts.total() == pods, "a pod was replaced"
    assert not kubelet.finished_jobs, "a pod was stopped"
    cpu_s = (runner.cpu_s() - cpu_s) / minutes
    return Measurement(
        {"requests": sum(requests.values()), "cpu_s": cpu_s, "peak_mib": runner.peak_mib()},
        requests,
    )


def edit(system: Installation, options: argparse.Namespace) -> Measurement:
    """Measure the operator from an edit of a template's image until it has stopped reading
    FlowRuns.
    """
    audit, count = system.operator_audit, options.finished_runs
    _apply_template(system, {"steps": [{"name": "load", "job": {"pod": _pod("0", 0)}}]})
    system.create([_finished_run(f"run-{number}") for number in range(count)])
    _wait_for_statuses(system, "flowruns", count)
    _wait_while_reading_runs(system)
    outcomes = system.kubectl(
        "get", "flowruns", "-o=jsonpath={..conditions[?(@.type=='Succeeded')].status}"
    )
    assert outcomes.split() == ["True"] * count, Counter(outcomes.split())
    audit.reset()
    cpu_s = usage.cpu_s(system.operator.pid)
    _apply_template(system, {"steps": [{"name": "load", "job": {"pod": _pod("0", 0, tag=2)}}]})
    _wait_while_reading_runs(system)
    requests = audit.requests()
    figures = {
        "reads": sum(
            number for request, number in requests.items() if request.startswith(("get ", "list "))
        ),
        "run_reads": requests["get flowruns"] + requests["list flowruns"],
        "cpu_s": usage.cpu_s(system.operator.pid) - cpu_s,
    }
    return Measurement(figures | usage.memory_mib(system.operator.pid), _divide(requests, 1))


def rest(system: Installation, options: argparse.Namespace) -> Measurement:
    """Measure the operator with schedulers that each have a pod. They fire only on 29 February."""
    audit, count, minutes = system.operator_audit, options.schedulers, options.rest_seconds / 60
    system.create(
        [
            resources.scheduler(f"s{n:04}", jobTemplate={"pod": _pod(str(n), 0)})
            for n in range(count)
        ]
    )
    system.runner.start()
    _wait_for_statuses(system, "jobschedulers", count)

    def ready() -> int:
        statuses = system.kubectl(
            "get", "jobschedulers", "-o=jsonpath={..conditions[?(@.type=='Ready')].status}"
        )
        return statuses.split().count("True")

    system.wait(
        lambda: ready() == count, lambda: f"{ready():,} of {count:,} JobSchedulers are ready"
    )
    system.rest(3 * _SETTLE_S, "Settling")

    def spent() -> dict[str, float]:
        broker_s = sum(system.broker.cpu_s().values())
        return {
            "cpu_s": usage.cpu_s(system.operator.pid),
            "runner_s": system.runner.cpu_s(),
            "broker_s": broker_s,
        }

    audit.reset()
    before = spent()
    system.rest(options.rest_seconds, "Measuring")
    figures = {name: (seconds - before[name]) / minutes for name, seconds in spent().items()}
    requests = _divide(audit.requests(), minutes)
    return Measurement(
        figures | {"requests": sum(requests.values())} | usage.memory_mib(system.operator.pid),
        requests,
    )


def _pod(item: str, seconds: float, tag: int = 1) -> Object:
    variables = {"ITEM": item, "SECONDS": str(seconds)} | {
        f"SETTING_{n}": "x" * 40 for n in range(6)
    }
    env = [{"name": name, "value": value} for name, value in variables.items()]
    return {
        "spec": {
            "nodeName": NODE,
            "containers": [{"name": "main", "image": f"bench.local/job:{tag}", "env": env}],
        }
    }


def _evenly_spaced(items: int, percent: int) -> set[str]:
    return {
        str(item) for item in range(items) if item * percent // 100 != (item + 1) * percent // 100
    }


def _prepare_loop(
    system: Installation, items: int, parallelism: int, job: Object, spec: Object
) -> None:
    step = {"name": "loop", "forEach": list(range(items)), "parallelism": parallelism, "job": job}
    if system.kubelet.failing:
        step["maxFailures"] = len(system.kubelet.failing)
    _apply_template(system, {"steps": [step], **spec})
    system.runner.start()


def _apply_template(system: Installation, spec: Object) -> None:
    system.kubectl.apply(
        resources.resource("FlowTemplate", "example", spec), flags=["--server-side"]
    )
    system.kubectl.wait("--for=condition=Ready", _TEMPLATE)


def _finished_run(name: str) -> Object:
    """Return a FlowRun as a backup has it, which the operator marks as finished without running
    it.
    """
    record = {
        "name": name,
        "outcome": "Succeeded",
        "completionTime": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }
    return resources.run() | {
        "metadata": {"name": name, "annotations": {"anvilmq.io/run": json.dumps(record)}}
    }


def _wait_for_statuses(system: Installation, resource: str, count: int) -> None:
    def written() -> int:
        system.operator_audit.read()
        return len(system.operator_audit.writes_to(resource))

    system.wait(
        lambda: written() >= count,
        lambda: f"The operator has written {written():,} of {count:,} {resource}",
    )


def _wait_while_reading_runs(system: Installation) -> None:
    earlier = -1
    while (reads := system.operator_audit.requests()["get flowruns"]) > earlier:
        earlier = reads
        progress(f"The operator has read {reads:,} FlowRuns")
        system.rest(_SETTLE_S / 2, "Settling")


def _divide(requests: Counter[str], divisor: float) -> dict[str, float]:
    return {request: number / divisor for request, number in requests.items()}
