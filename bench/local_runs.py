"""Time a chain of empty steps with `anvilmq try` beside bare containers, and with stubs in the test
environment.

The containers need an engine: run this under `python -m tools.cluster with-engine` or
`with-docker`. A run is timed from the start of its flow to its end, which omits the start of the
broker. The benchmark `pipelines` times the same chain in a cluster.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any, Final

import yaml

from anvilmq import testing
from bench import report

NAME = "local-runs"
ABOUT = "A chain of pods with `anvilmq try` beside bare containers, and stubbed pipelines in a test"

_IMAGE: Final = "busybox:1.37"
_JOB: Final = {
    "pod": {"spec": {"containers": [{"name": "main", "image": _IMAGE, "command": ["true"]}]}}
}
_SECONDS: Final = report.Column("seconds", "seconds", 2)


def arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--steps", type=int, default=8, help="steps in the chain (default 8)")
    parser.add_argument(
        "--stubs-only", action="store_true", help="omit the cases that need a container engine"
    )


def run(options: argparse.Namespace) -> list[report.Result]:
    with tempfile.TemporaryDirectory() as directory:
        names = [f"s{number}" for number in range(options.steps)]
        steps = [
            {"name": name, "dependsOn": names[:number][-1:], "job": _JOB}
            for number, name in enumerate(names)
        ]
        chain = _save(Path(directory, "chain.yaml"), steps)
        results = (
            []
            if options.stubs_only
            else [_compare_with_containers(chain, options.steps, options.runs)]
        )
        return [*results, _time_stubs(chain, options.runs)]


def _save(path: Path, steps: list[Any]) -> Path:
    header = {
        "apiVersion": "anvilmq.io/v1alpha1",
        "kind": "FlowTemplate",
        "metadata": {"name": "bench"},
    }
    path.write_text(yaml.safe_dump({**header, "spec": {"steps": steps}}))
    return path


def _compare_with_containers(chain: Path, steps: int, runs: int) -> report.Result:
    program = os.environ.get("CLUSTER_ENGINE", "docker")
    bare_rows = []
    own_rows = []
    for _ in range(runs):
        began = time.monotonic()
        for _ in range(steps):
            subprocess.run([program, "run", "--rm", _IMAGE, "true"], check=True)
        bare_s = time.monotonic() - began
        own_s = _time_try(chain)
        bare_rows.append({"seconds": bare_s, "ratio": 1.0})
        own_rows.append({"seconds": own_s, "ratio": own_s / bare_s})
    cases = [report.Case(f"{program} run --rm", bare_rows), report.Case("anvilmq try", own_rows)]
    columns = [_SECONDS, report.Column("ratio", "ratio to bare containers", 2)]
    return report.Result(NAME, f"A chain of {steps} containers", columns, cases)


def _time_try(chain: Path) -> float:
    command = [sys.executable, "-m", "anvilmq_cli", "try", str(chain), "--quiet", "--output=json"]
    flow = json.loads(subprocess.check_output(command))
    return (int(flow["finishedAtMs"]) - int(flow["createdAtMs"])) / 1_000


def _time_stubs(chain: Path, runs: int) -> report.Result:
    paths = {"The chain": chain}
    for items in (100, 999):  # With its root, the larger flow is at the default limit.
        loop = {"name": "loop", "forEach": list(range(items)), "job": _JOB}
        paths[f"A loop of {items:,} items"] = _save(chain.with_name(f"loop-{items}.yaml"), [loop])
    _time_test(chain)  # The first environment imports the broker.
    rows: dict[str, list[dict[str, float]]] = {name: [] for name in paths}
    for _ in range(runs):
        for name, path in paths.items():
            rows[name].append({"seconds": _time_test(path)})
    cases = [report.Case(name, own) for name, own in rows.items()]
    return report.Result(NAME, "A whole test with stubs", [_SECONDS], cases)


def _time_test(path: Path) -> float:
    began = time.monotonic()
    with testing.env_sync(manifests=[path]) as env:
        env.stub("*")
        env.app.run_template_sync("bench").result_sync()
    return time.monotonic() - began
