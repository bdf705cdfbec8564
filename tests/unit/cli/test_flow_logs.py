"""The logs of a flow's steps, and the forms in which commands accept an ID."""

from types import SimpleNamespace

import pytest

from anvilmq_cli import exits
from anvilmq_cli.input import job_ids
from anvilmq_cli.plugin.flow_runs import find_flow

TEMPLATES = """
name: file
steps:
- {name: parse, job: {queue: etl, name: parse, maxAttempts: 1}}
---
name: import
steps:
- {name: list, job: {queue: etl, name: list}}
- {name: load, forEach: $(steps.list.result), parallelism: 1, template: {name: file}}
"""
TIME = "2030-03-17T17:46:40.000Z info [1]"


@pytest.fixture
def flow_id(shell, broker):
    assert shell.run("flow template apply -", stdin=TEMPLATES).code == 0
    return shell.run("flow run import").out.strip()


def work(broker, line, result=None):
    lease = broker.claim("etl")
    broker.log(lease, line)
    broker.fail(lease, "bad header") if result is None else broker.complete(lease, result)
    return lease["job_id"]


def test_logs_name_each_step_inside_loops_and_templates(shell, broker, flow_id):
    assert shell.run("flow logs", flow_id).err == f"flow {flow_id} has no log lines\n"
    first = work(broker, "found 2", b"[1, 2]")
    work(broker, "read 1", b"1")
    assert shell.run("flow logs --failed", flow_id).err == f"flow {flow_id} has no failed steps\n"
    failed = work(broker, "cannot read 2")
    assert shell.run("flow logs", first.lower()).lines == [
        f"list {TIME} found 2",
        f"load.0.parse {TIME} read 1",
        f"load.1.parse {TIME} cannot read 2",
    ]
    only_failed = shell.run("flow logs --failed", flow_id)
    assert only_failed.lines == [f"load.1.parse {TIME} cannot read 2"]
    assert only_failed.err == f"load.1.parse failed (job {failed}): ValueError: bad header\n"
    line = shell.run("flow logs --failed -o json", flow_id).json
    assert (line["step"], line["jobId"], line["line"]) == ("load.1.parse", failed, "cannot read 2")


def test_list_shows_the_path_of_the_failed_step(shell, broker, flow_id):
    work(broker, "found 2", b"[1, 2]")
    work(broker, "read 1", b"1")
    work(broker, "cannot read 2")
    assert " load.1.parse " in shell.run("flow list").lines[1]


@pytest.mark.parametrize("has_stopped", [False, True])
def test_step_that_a_time_limit_interrupted_is_named_with_its_log(shell, broker, has_stopped):
    shell.run(
        "flow template apply -",
        stdin=TEMPLATES.replace("name: import", "name: import\ntimeoutSeconds: 5"),
    )
    flow_id = shell.run("flow run import").out.strip()
    work(broker, "found 2", b"[1, 2]")
    lease = broker.claim("etl")
    broker.log(lease, "connecting")
    broker.advance(6)
    if has_stopped:
        broker.fail(lease, "stopped")
    result = shell.run("flow logs --failed", flow_id)
    assert result.lines == [f"load.0.parse {TIME} connecting"]
    assert result.err.splitlines() == [
        f"import failed (job {flow_id}): the flow exceeded its time limit while step 'load.0.parse' was running",
        f"load.0.parse was interrupted (job {lease['job_id']}): the flow exceeded its time limit",
    ]
    assert " load.0.parse (time limit) " in shell.run("flow list").lines[1]


def test_step_of_a_cancelled_run_has_not_failed(shell, broker, flow_id):
    broker.claim("etl")
    shell.run("flow cancel", flow_id)
    assert shell.run("flow logs --failed", flow_id).err == f"flow {flow_id} has no failed steps\n"


def test_a_step_that_failed_without_running_is_shown_with_its_error(shell, broker, flow_id):
    work(broker, "found none", b'"none"')
    assert "the items must be an array" in shell.run("flow logs --failed", flow_id).err


def test_following_prints_each_line_once_until_the_flow_finishes(shell, broker, flow_id):
    lease = broker.claim("etl")
    broker.log(lease, "one")
    actions = [lambda: broker.log(lease, "two"), lambda: broker.complete(lease, b"[1]")]
    broker.before("WaitJob", *actions, lambda: work(broker, "three", b"1"))
    followed = shell.run("flow logs --follow", flow_id)
    assert [(line.split()[0], line.split()[-1]) for line in followed.lines] == [
        ("list", "one"),
        ("list", "two"),
        ("load.0.parse", "three"),
    ]


def test_commands_accept_an_id_in_lower_case(shell, broker, flow_id):
    job_id = work(broker, "found 1", b"[1]")
    assert shell.run("job logs", job_id.lower()).lines == [f"{TIME} found 1"]
    assert shell.run("flow get -o name", flow_id.lower()).lines == [flow_id]
    other = broker.add()
    assert shell.run("job signal", other.lower(), "go").out == f"job {other} received 'go'\n"
    assert shell.run("job cancel", other.lower()).code == 0
    assert shell.run("job get -o json", other).json["state"] == "JOB_STATE_CANCELLED"


def test_the_plugin_accepts_the_name_of_a_flow_run(flow_id):
    waiting = {"conditions": [{"type": "Succeeded", "message": "the template is not ready"}]}
    runs = {
        "flowruns.anvilmq.io/night": {"status": {"flowId": flow_id}},
        "flowruns.anvilmq.io/new": {"status": waiting},
    }
    kubectl = SimpleNamespace(get=lambda name, **_: runs.get(name, {}))

    def resolve(text):
        return job_ids.resolve({"flow_id": text}, lambda name: find_flow(kubectl, name))["flow_id"]

    assert {
        *map(resolve, ("night", "flowrun/night", "flowrun.anvilmq.io/night", flow_id.lower()))
    } == {flow_id}
    with pytest.raises(
        exits.CommandExit, match="has not started a flow: the template is not ready"
    ):
        resolve("new")
    with pytest.raises(exits.CommandExit, match="'day' is neither a flow ID nor a FlowRun"):
        resolve("day")
