"""Compare a FlowRun with a script that creates bare Jobs, on the kind cluster (see
docs/contributing/cluster.md).

Each pod runs `true`. The script creates a Job as soon as a watch shows that an earlier one is
complete. It also runs with bare pods, which shows how much of the time the node needs. A FlowRun is
timed from its creation until its status shows success. The cases take turns, after one FlowRun that
warms up the runner.
"""

import argparse
import secrets
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from kubernetes import client, config, watch

from anvilmq_pods.handlers import MANAGED_POOL
from bench import harness, report
from tests.e2e.kubernetes import pools, resources
from tools.cluster import chart, lifecycle, settings
from tools.cluster.kubectl import Kubectl, Object

NAME = "pipelines"
ABOUT = "A chain and a loop of pods as a FlowRun, beside bare Jobs"

_BARE: Final = "bare Jobs"
_LABEL: Final = "bench"
_TIMEOUT_S: Final = 900
_COLUMNS: Final = [
    report.Column("seconds", "seconds", 1),
    report.Column("ratio", "ratio to bare Jobs", 2),
]


class _Kind(NamedTuple):
    """How the script creates and follows Jobs or pods."""

    create: Callable[[Object], object]
    watch: Callable[..., Iterator[Object]]
    body: Object
    is_complete: Callable[[Object], bool]


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--steps", type=int, default=8, help="steps in the chain (default 8)")
    parser.add_argument("--items", type=int, default=40, help="items in the loop (default 40)")
    parser.add_argument(
        "--parallelism", type=int, default=10, help="items that run at a time (default 10)"
    )
    parser.add_argument(
        "--features", action="store_true", help="also run the chain with resultFrom and a workspace"
    )


def run(options: argparse.Namespace) -> list[report.Result]:
    loop = {
        "name": "loop",
        "forEach": list(range(options.items)),
        "parallelism": options.parallelism,
    }
    chains = {"FlowRun": _chain(options.steps)}
    if options.features:
        chains["with resultFrom"] = _chain(options.steps, "echo 1", resultFrom="LastLine")
        chains["with a workspace"] = _chain(options.steps) | {"workspace": {"size": "1Mi"}}
    with lifecycle.running():
        kubectl = chart.create_namespace(f"bench-{secrets.token_hex(4)}")
        try:
            compare = partial(_compare, kubectl, options.runs)
            return [
                compare(f"A chain of {options.steps} pods", options.steps, 1, chains),
                compare(
                    f"A loop of {options.items} pods, {options.parallelism} at a time",
                    options.items,
                    options.parallelism,
                    {"FlowRun": {"steps": [loop | {"job": {"pod": _pod("true")}}]}},
                ),
            ]
        finally:
            kubectl("delete", "namespace", kubectl.namespace, "--wait=false")


def _pod(script: str) -> Object:
    return {"spec": {"containers": [pools.container(script)], "restartPolicy": "Never"}}


def _chain(length: int, script: str = "true", **options: object) -> Object:
    job = {"pod": _pod(script), **options}
    return {
        "steps": [
            {"name": f"s{n}", "dependsOn": [f"s{n - 1}"] if n else [], "job": job}
            for n in range(length)
        ]
    }


def _compare(
    kubectl: Kubectl, runs: int, title: str, pods: int, parallelism: int, specs: dict[str, Object]
) -> report.Result:
    connect: Any = config.new_client_from_config
    api = connect(str(settings.KUBECONFIG))
    cases: dict[str, Callable[[], None]] = {
        _BARE: partial(_run_jobs, api, kubectl.namespace, pods, parallelism),
        "bare pods": partial(_run_pods, api, kubectl.namespace, pods, parallelism),
    }
    for name, spec in specs.items():
        template = f"pipeline-{secrets.token_hex(4)}"
        kubectl.apply(resources.resource("FlowTemplate", template, spec))
        kubectl.wait("--for=condition=Ready", f"flowtemplate/{template}")
        cases[name] = partial(_run_flow, api, kubectl.namespace, template)
    kubectl.wait("--for=condition=Ready", f"workerpool/{MANAGED_POOL}")
    _time(kubectl, cases["FlowRun"])
    seconds: dict[str, list[float]] = {name: [] for name in cases}
    for name in harness.turns(title, list(cases), runs):
        seconds[name].append(_time(kubectl, cases[name]))
    rows = [
        report.Case(
            name,
            [
                {"seconds": one, "ratio": one / bare}
                for one, bare in zip(own, seconds[_BARE], strict=True)
            ],
        )
        for name, own in seconds.items()
    ]
    return report.Result(NAME, title, _COLUMNS, rows)


def _time(kubectl: Kubectl, case: Callable[[], None]) -> float:
    began = time.monotonic()
    case()
    elapsed = time.monotonic() - began
    # The next case must not pay for deleting this one's pods.
    kubectl("delete", "jobs", "--all", "--cascade=foreground")
    kubectl("delete", "pods", f"--selector={_LABEL}")
    return elapsed


def _run_jobs(api: Any, namespace: str, count: int, parallelism: int) -> None:
    batch: Any = client.BatchV1Api(api)
    jobs = _Kind(
        create=partial(batch.create_namespaced_job, namespace),
        watch=partial(_watch, batch.list_namespaced_job, namespace),
        body={"spec": {"template": _pod("true")}},
        is_complete=lambda job: _status(job, "Complete") == "True",
    )
    _run_bare(jobs, count, parallelism)


def _run_pods(api: Any, namespace: str, count: int, parallelism: int) -> None:
    core: Any = client.CoreV1Api(api)
    pods = _Kind(
        create=partial(core.create_namespaced_pod, namespace),
        watch=partial(_watch, core.list_namespaced_pod, namespace),
        body=_pod("true"),
        is_complete=lambda pod: pod["status"].get("phase") == "Succeeded",
    )
    _run_bare(pods, count, parallelism)


def _run_bare(kind: _Kind, count: int, parallelism: int) -> None:
    prefix, complete = f"bare-{secrets.token_hex(4)}", set[str]()

    def create(number: int) -> None:
        metadata = {"name": f"{prefix}-{number}", "labels": {_LABEL: prefix}}
        kind.create({"metadata": metadata} | kind.body)

    for number in range(min(count, parallelism)):
        create(number)
    for resource in kind.watch(label_selector=f"{_LABEL}={prefix}"):
        if kind.is_complete(resource) and resource["metadata"]["name"] not in complete:
            if len(complete) + parallelism < count:
                create(len(complete) + parallelism)
            complete.add(resource["metadata"]["name"])
            if len(complete) == count:
                return
    raise TimeoutError(f"only {len(complete)} of {count} pods completed")


def _watch(list_resources: Any, *arguments: str, **selector: str) -> Iterator[Object]:
    watcher: Any = watch.Watch
    events = watcher().stream(list_resources, *arguments, timeout_seconds=_TIMEOUT_S, **selector)
    return (event["raw_object"] for event in events)


def _run_flow(api: Any, namespace: str, template: str) -> None:
    custom: Any = client.CustomObjectsApi(api)
    name, kind = f"run-{secrets.token_hex(4)}", ("anvilmq.io", "v1alpha1", namespace, "flowruns")
    custom.create_namespaced_custom_object(
        *kind, resources.resource("FlowRun", name, {"templateRef": {"name": template}})
    )
    selector = f"metadata.name={name}"
    for flow_run in _watch(custom.list_namespaced_custom_object, *kind, field_selector=selector):
        if (outcome := _status(flow_run, "Succeeded")) == "True":
            return
        if outcome == "False":
            raise RuntimeError(f"FlowRun {name} failed: {flow_run['status']}")
    raise TimeoutError(f"FlowRun {name} did not finish")


def _status(resource: Object, condition: str) -> str:
    conditions = resource.get("status", {}).get("conditions") or ()
    return next((item["status"] for item in conditions if item["type"] == condition), "Unknown")
