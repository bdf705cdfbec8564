"""The `flow` commands with a real broker and worker."""

from tests.e2e.cli.commands import Commands

TREE = """
nodes:
- name: last
  job: {queue: demo, name: double, data: {n: 3}}
- name: first
  parent: last
  onFailure: FailParent
  job: {queue: demo, name: NAME, data: {n: 1}, maxAttempts: 1}
"""
TEMPLATE = """
name: doubles
params:
- {name: n, type: Integer, default: 4}
nodes:
- name: last
  job: {queue: demo, name: double, data: {n: $(params.n)}}
- name: first
  parent: last
  job: {queue: demo, name: double, data: {n: 1}, labels: {day: $(run.date)}}
"""


def test_add_and_inspect_completed_and_failed_flows(commands: Commands) -> None:
    with commands.start("worker", "run", "shop:app", "--queues", "demo"):
        result = commands.run("flow", "add", "-", "--wait", stdin=TREE.replace("NAME", "double"))
        assert (result.code, result.out) == (0, "6\n"), result
        flow_id = result.err.split()[-1]
        drawn = commands.run("flow", "tree", flow_id).out.splitlines()
        assert drawn[0].startswith("demo/double  completed")
        assert drawn[1].startswith("└─ first  demo/double  completed")
        assert drawn[2] == "2/2 finished: 2 completed"
        assert commands.run("flow", "get", flow_id, "-o", "json").json["counts"] == {
            "completed": "2"
        }
        bad = commands.run("flow", "add", "-", stdin=TREE.replace("NAME", "fail")).out.strip()
        watched = commands.run("flow", "watch", bad)
        assert watched.code == 1
        assert "child_failed" in watched.out
        assert (
            bad
            in commands.run(
                "flow", "list", "--queue", "demo", "--state", "failed", "-o", "name"
            ).out
        )


def test_cancel_and_retry_a_waiting_flow(commands: Commands) -> None:
    tree = TREE.replace("NAME", "double").replace("demo", "unknown")
    flow_id = commands.run("flow", "add", "-", "--idempotency-key", "once", stdin=tree).out.strip()
    again = commands.run("flow", "add", "-", "--idempotency-key", "once", stdin=tree)
    assert (again.code, again.out.strip()) == (0, flow_id)
    assert commands.run("flow", "cancel", flow_id).out == "2 cancelled\n"
    assert commands.run("flow", "watch", flow_id).code == 1
    assert commands.run("flow", "retry", flow_id).out == "2 retried\n"
    assert commands.run("flow", "tree", "nothing").code in {2, 3}


def test_template_renders_the_same_offline_and_runs(commands: Commands) -> None:
    assert commands.run("flow", "template", "lint", "-", stdin=TEMPLATE).code == 0
    applied = commands.run("flow", "template", "apply", "-", stdin=TEMPLATE)
    assert (applied.code, applied.out.splitlines()[1].split()) == (
        0,
        ["doubles", "created", "2"],
    ), applied
    again = commands.run("flow", "template", "apply", "-", stdin=TEMPLATE)
    assert again.out.splitlines()[1].split() == ["doubles", "unchanged", "2"]
    local = commands.run(
        "flow", "template", "render", "-", "-p", "n=5", "-o", "json", stdin=TEMPLATE
    ).json
    remote = commands.run("flow", "run", "doubles", "-p", "n=5", "--dry-run", "-o", "json").json
    for root in (local["root"], remote["root"]):
        # The broker sets the root's idempotency key from the run key.
        root["job"].pop("idempotencyKey", None)
    assert local == remote
    with commands.start("worker", "run", "shop:app", "--queues", "demo"):
        result = commands.run("flow", "run", "doubles", "-p", "n=5", "--run-key", "k", "--wait")
        assert (result.code, result.out) == (0, "10\n"), result
    flow_id = result.err.split()[-1]
    assert (
        commands.run("flow", "run", "doubles", "-p", "n=5", "--run-key", "k").out.strip() == flow_id
    )
    assert (
        commands.run("flow", "list", "--template", "doubles", "-o", "name").out.strip() == flow_id
    )
    assert commands.run("flow", "run", "doubles", "-p", "m=5").code == 2
    assert commands.run("flow", "template", "list", "-o", "name").out == "doubles\n"
    assert commands.run("flow", "template", "rm", "doubles").code == 0
