"""A benchmark fails with the cause, instead of waiting, if a client dies or a system cannot run the
workload.
"""

import subprocess
import sys

import pytest

from bench import harness, releases, report
from bench.broker import Broker, Server


class Scripted(Server):
    """Runs a shell script as each client. Its first argument is the client's role."""

    url = ""

    def __init__(self, script):
        self.client_command = ("sh", "-c", script, "client")

    def pids(self):
        return {}


@pytest.mark.parametrize("role", ["producer", "worker"])
@pytest.mark.parametrize("before_exit", ["true", "echo ready"])
def test_client_that_dies_fails_the_run(tmp_path, role, before_exit):
    script = f'if [ "$1" = {role} ]; then {before_exit}; exit 3; fi; echo ready; cat >/dev/null'
    with pytest.raises(RuntimeError, match=f"a {role} exited with exit code 3"):
        harness.measure_server(
            harness.Load("add", 10, 100, producers=1, workers=1), tmp_path, Scripted(script)
        )


def test_worker_with_one_slot_needs_one_commit_per_job_in_each_turn(tmp_path):
    load = harness.Load(
        "bulk", 100, 100, producers=1, workers=1, concurrency=1, prefetch=0, warm_up=0, drain=True
    )
    with Broker(tmp_path) as broker:
        for _ in range(2):
            assert 100 <= harness.measure_server(load, tmp_path, broker).commits < 125


def test_unsupported_workload_is_rejected_before_anything_runs(request):
    command = [
        sys.executable,
        "-m",
        "bench",
        "peers",
        "--workloads",
        "single",
        "flows",
        "--systems",
        "celery",
    ]
    result = subprocess.run(
        command, env={"PYTHONPATH": str(request.config.rootpath)}, capture_output=True, text=True
    )
    assert result.returncode == 1
    assert result.stderr.splitlines()[-1].startswith(
        "error: celery does not support the workload flows"
    )
    assert "run 1 of" not in result.stderr


def test_comparison_of_releases_pairs_the_runs_of_each_case(tmp_path):
    def saved(rate, wait):
        case = report.Case("adds", [{"rate": rate, "wait": wait, "lost": 0}])
        path = tmp_path / "report.json"
        report.save(report.Report({}, [report.Result("name", "title", [], [case])]), path)
        return report.load(path)

    ours = [saved(90, 3), saved(400, float("nan"))]
    others = [saved(100, 2), saved(200, 2)]
    [result] = releases.compare(ours, others)
    assert result.cases[-1].runs == [{"rate": 90, "wait": 150}, {"rate": 200}]


@pytest.mark.parametrize(
    ("difference", "message"),
    [
        ({"python": "3.11.7 (probe 40 ms)"}, "it has Python 3.11.7, but this checkout has 3.13.1"),
        ({"libSQL library": "not built"}, "only one checkout has the libSQL library"),
    ],
)
def test_comparison_of_releases_needs_the_same_interpreter_and_library(difference, message):
    machine = {"python": "3.13.1 (probe 30 ms)", "libSQL library": "built"}
    ours = report.Report(machine, [])
    releases.check_same_setup(ours, report.Report(machine | {"python": "3.13.1 (probe 9 ms)"}, []))
    with pytest.raises(SystemExit, match=message):
        releases.check_same_setup(ours, report.Report(machine | difference, []))
