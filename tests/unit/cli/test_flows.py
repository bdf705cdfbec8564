"""Adding, running, displaying, retrying and cancelling flows."""

from pathlib import Path

import pytest

from anvilmq_proto.v1 import types_pb2
from tests.support.rules import rule

TREE = """
nodes:
- name: album
  job: {queue: albums, name: album, data: {title: a}}
- name: cover
  parent: album
  onFailure: FailParent
  job: {queue: images, name: resize, maxAttempts: 5, delaySeconds: 2}
- name: source
  parent: cover
  job: {queue: images, name: fetch, dataJSON: "1"}
- name: back
  parent: album
  job: {queue: images, name: resize}
"""


TEMPLATE = """
name: import
params: [{name: day}, {name: n, type: Integer, default: 2}, {name: tags, type: Array, default: []}]
nodes:
- {name: publish, job: {queue: q, name: publish}}
- {name: load, parent: publish, job: {queue: q, name: load, data: [$(params.day), $(params.n), $(params.tags)]}}
"""


def add_flow(broker, children=1, on_failure="IGNORE"):
    job = {"queue": "mail", "name": "send", "policy": {"max_attempts": 1}}
    nodes = [
        {"job": job, "key": f"p{n}", "on_failure": f"CHILD_FAILURE_POLICY_{on_failure}"}
        for n in range(children)
    ]
    return broker.call("AddFlow", root={"job": job, "children": nodes}).flow_id


@pytest.fixture
def file(tmp_path: Path) -> str:
    path = tmp_path / "album.yaml"
    path.write_text(TREE)
    return str(path)


def test_add_builds_the_tree_from_a_file(shell, broker, file):
    result = shell.run("flow", "add", file, "--idempotency-key", "album-7")
    assert (result.code, result.out, result.err) == (0, f"{broker.jobs()[0].job_id}\n", "")
    (request,) = broker.requests("AddFlow")
    root = request.root
    assert (root.key, root.job.idempotency_key, root.job.data) == ("", "album-7", b'{"title":"a"}')
    cover, back = root.children
    assert (cover.key, cover.on_failure, cover.job.policy.max_attempts, cover.job.delay_ms) == (
        "cover",
        2,
        5,
        2_000,
    )
    assert [(node.key, node.job.data) for node in cover.children] == [("source", b"1")]
    assert (back.key, back.on_failure) == ("back", 2)


def test_empty_key_is_rejected(shell, broker, file):
    for words, option in (
        (("flow", "add", file), "--idempotency-key"),
        (("flow", "run", "import"), "--run-key"),
        (("schedule", "run", "nightly"), "--run-key"),
    ):
        result = shell.run(*words, option, "")
        assert result.code == 2
        assert f"{option}: is empty" in result.err
    assert broker.calls == []


def test_idempotency_key_matches_only_the_same_tree(shell):
    command = "flow add - --idempotency-key k"
    (flow_id,) = shell.run(command, stdin=TREE).lines
    assert shell.run(command, stdin=TREE) == (
        0,
        f"{flow_id}\n",
        f"flow {flow_id} already exists with this idempotency key\n",
    )
    assert shell.run(command, stdin=TREE.replace("fetch", "other")).code == 4


def test_several_flows_are_added_atomically(shell, broker):
    assert (
        shell.run(
            "flow add -",
            stdin=f"{TREE}---{TREE.replace('maxAttempts: 5', 'groupId: ' + 'g' * 256)}",
        ).code
        == 2
    )
    assert shell.run("flow add - --wait", stdin=f"{TREE}---{TREE}").code == 2
    assert not broker.jobs()
    assert len(shell.run("flow add -", stdin=f"{TREE}---{TREE}").lines) == 2


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("nodes: []", "nodes: must contain"),
        (
            "nodes: [{name: a, parent: b, job: {queue: q, name: n}}]",
            "nodes[0].parent: the first node is the root",
        ),
        (
            "nodes: [{name: a, onFailure: Ignore, job: {queue: q, name: n}}]",
            "nodes[0].onFailure: cannot be set on the root",
        ),
        (
            "nodes: [{name: a, job: {queue: q, nam: n}}]",
            "nodes[0].job.nam: unknown field; valid fields are queue, name, ",
        ),
        (
            f"{TREE}- name: late\n  parent: unknown\n  job: {{queue: q, name: n}}",
            "nodes[4].parent: 'unknown' must be",
        ),
        (f"{TREE}- name: late\n  job: {{queue: q, name: n}}", "nodes[4].parent: is required"),
        (
            f"{TREE}- name: cover\n  parent: album\n  job: {{queue: q, name: n}}",
            "nodes[4].name: duplicate name",
        ),
        (f"{TREE}params: [{{name: day}}]", "params: not supported"),
        ("kind: JobScheduler", "expected a FlowTemplate"),
    ],
)
def test_invalid_tree_is_rejected_with_its_field_path(shell, broker, text, message):
    result = shell.run("flow", "add", "-", stdin=text)
    assert result.code == 2
    assert message in result.err
    assert not broker.calls


def test_wait_prints_the_result_of_the_root(shell, broker):
    broker.before("WaitJob", lambda: broker.complete(broker.claim("q"), b"3"))
    command, text = (
        "flow add - --wait --idempotency-key k",
        "nodes: [{name: a, job: {queue: q, name: n}}]",
    )
    assert shell.run(command, stdin=text) == (0, "3\n", f"added {broker.jobs()[0].job_id}\n")
    again = shell.run(command, stdin=text)
    assert again[:2] == (0, "3\n")
    assert "added" not in again.err


def test_run_parses_parameters_by_their_declared_types(shell, broker):
    shell.run("flow template apply -", stdin=TEMPLATE)
    command = "flow run import -p day=2026 -p n=8 -p tags=[1] --run-key k --header tenant=t1"
    (flow_id,) = shell.run(command).lines
    job = broker.jobs()[1]
    assert (job.data, job.headers["tenant"]) == (b'["2026",8,[1]]', "t1")
    assert shell.run(command).err == f"flow {flow_id} already exists with this run key\n"
    assert shell.run("flow run import -p n=many") == (
        2,
        "",
        "error: --param: n must be a JSON integer, got 'many'\n",
    )


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ([], "--param: day is required"),
        (["-p", "dya=x"], "--param: dya is not a parameter"),
        (["--params", '{"day": 1}'], "--params: day must be a string"),
        (["--params", '{"day": 1}', "-p", "n=1"], "--params: day must be a string"),
        (["--params", '{"day": "x"}', "-p", "m=1"], "--param: m is not a parameter"),
    ],
)
def test_rejected_parameter_is_reported_under_its_flag(shell, arguments, message):
    shell.run("flow template apply -", stdin=TEMPLATE)
    result = shell.run("flow run import", *arguments)
    assert result.code == 2
    assert result.err.startswith(f"error: {message}")
    assert result.err.endswith("(PARAMETER_INVALID)\n")


def test_params_object_is_validated_and_sent_verbatim(shell, broker):
    shell.run("flow", "run", "import", "--params", '{"n": 12345678901234567890}')
    assert broker.requests("RunFlowTemplate")[0].parameters_json == '{"n": 12345678901234567890}'
    assert not broker.requests("GetFlowTemplate")
    assert "must be a JSON object" in shell.run("flow", "run", "import", "--params", "[1]").err
    typed = shell.run("flow", "run", "import", "--params", "{n: 5}").err
    assert typed.startswith("error: --params: the value is not valid JSON")
    assert "; check your shell quoting" in typed
    assert "quoting" not in shell.run("flow", "run", "import", "--params", "-", stdin="{n: 5}").err


def test_dry_run_prints_the_tree_and_adds_nothing(shell, broker):
    shell.run("flow template apply -", stdin=TEMPLATE)
    assert shell.run("flow run import -p day=x --dry-run").lines == [
        "q/publish",
        "└─ load q/load fail_parent",
        "root: no data",
        'load: ["x",2,[]]',
    ]
    root = shell.run("flow run import -p day=x --dry-run -o json --decode").json["root"]
    assert root["children"][0]["job"]["decodedData"] == ["x", 2, []]
    assert not broker.jobs()


def test_tree_shows_the_state_of_each_job(shell, broker):
    (flow_id,) = shell.run(
        "flow add -", stdin=TREE.replace("images, name: fetch", "web, name: fetch")
    ).lines
    ids = {job.node_key: job.job_id for job in broker.jobs()}
    broker.fail(broker.claim("web"), retry_after_ms=1)
    broker.advance(1)
    broker.claim("web")
    lease = broker.claim("images")
    broker.advance(2)
    broker.complete(lease)
    assert shell.run("flow tree", ids["back"]).out.splitlines() == [
        f"albums/album  waiting_children  waiting for 1 of 2  {flow_id}",
        f"├─ cover  images/resize  waiting_children  waiting for 1 of 1  {ids['cover']}",
        f"│  └─ source  web/fetch  active  attempt 2, for 2s  {ids['source']}",
        f"└─ back  images/resize  completed  took 2s  {ids['back']}",
        "1/4 finished: 1 active, 2 waiting_children, 1 completed",
    ]
    root = shell.run("flow tree --from-here --depth 1 -o json", ids["cover"]).json["root"]
    assert root["job"]["jobId"] == ids["cover"]
    assert "children" not in root
    assert {
        f"Flow: {flow_id} as cover, on failure fail_parent",
        f"Parent: {flow_id}",
        "Children: 1, 1 pending",
    } <= set(shell.run("job get", ids["cover"]).lines)


@rule("5.3")
def test_tree_shows_a_blocked_parent(shell, broker):
    flow_id = add_flow(broker, 2, "BLOCK_PARENT")
    for expected in ("1 failed child ", "2 failed children "):
        broker.fail(broker.claim())
        assert f"waiting for 2 of 2, blocked by {expected}" in shell.run("flow tree", flow_id).out


def test_tree_truncates_and_escapes_errors(shell, broker):
    flow_id = add_flow(broker)
    broker.fail(broker.claim(), "\x1b" + "x" * 500)
    assert (
        f"attempts_exhausted: ValueError: \\x1b{'x' * 166}…" in shell.run("flow tree", flow_id).out
    )


def test_tree_prefers_failed_and_active_siblings_when_folding(shell, broker):
    flow_id = add_flow(broker, 30)
    for _ in range(28):
        broker.complete(broker.claim())
    broker.fail(broker.claim())
    broker.claim()
    lines = shell.run("flow tree", flow_id).lines
    assert [line.split()[1] for line in lines[1:20]] == [f"p{n}" for n in (*range(17), 28, 29)]
    assert lines[20] == "└─ … 11 more: 11 completed"
    assert len(shell.run("flow tree --all", flow_id).lines) == 32


def test_tree_folds_unknown_states_first(shell, broker):
    broker.inject("GetFlow", lambda response: response.root.children[0].job.ClearField("state"))
    lines = shell.run("flow tree", add_flow(broker, 30)).lines
    assert [line.split()[1] for line in lines[1:20]] == [f"p{n}" for n in range(1, 20)]


def test_tree_counts_children_that_were_not_fetched(shell, broker):
    assert (
        "└─ … 4 more not fetched"
        in shell.run("flow tree --max-children 1", add_flow(broker, 5)).out
    )


def test_tree_is_truncated_only_on_a_terminal(shell, broker, monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")
    flow_id = add_flow(broker)
    assert len(shell.run("flow tree", flow_id).out.splitlines()[0]) > 30
    assert len(shell.run("flow tree", flow_id, tty=True).out.splitlines()[0]) == 30


@pytest.mark.parametrize(("state", "code"), [("completed", 0), ("failed", 1), ("cancelled", 1)])
def test_watch_follows_the_root_until_it_finishes(shell, broker, state, code):
    flow_id, child = add_flow(broker), broker.claim()
    finish = {
        "completed": lambda: broker.complete(broker.claim()),
        "failed": lambda: broker.fail(broker.claim()),
        "cancelled": lambda: broker.call("CancelFlow", flow_id=flow_id),
    }
    broker.before("WaitJob", lambda: broker.complete(child), finish[state])
    result = shell.run("flow watch", child["job_id"])
    assert result.code == code
    assert result.lines[0].startswith(f"mail/send {state}")
    assert (f"flow {flow_id}:" in result.err) == (code == 1)


def test_watch_draws_a_tree_on_a_terminal_and_prints_lines_otherwise(shell, broker):
    command = f"flow watch {add_flow(broker)} --timeout 7s"
    assert shell.run(command).err.count("0/2 finished") == 1
    assert "└─ p0  mail/send  waiting" in shell.run(command, tty=True).err
    assert shell.run(command, "-q", tty=True).err.startswith("error: timed out")


def test_watch_timeout_leaves_the_flow_running(shell, broker):
    flow_id = add_flow(broker)
    assert shell.run("flow watch --timeout 3s", flow_id).code == 5
    assert broker.job(flow_id).state == types_pb2.JOB_STATE_WAITING_CHILDREN


def test_cancel_and_retry_apply_to_the_whole_flow(shell, broker):
    flow_id = add_flow(broker, 2)
    assert shell.run("flow cancel --reason old -o json", flow_id).json == {"cancelledCount": 3}
    assert broker.job(flow_id).finish_message == "old"
    assert shell.run("flow retry --reset-attempts", flow_id).out == "3 retried\n"
    assert broker.requests("RetryFlow")[0].reset_attempts
    broker.claim()
    assert shell.run("flow cancel", flow_id).out == "2 cancelled, 1 asked to stop\n"
    assert shell.run("flow retry -o name", flow_id).lines == [flow_id]


def test_list_filters_flows_by_their_roots(shell, broker):
    flow_id = add_flow(broker)
    assert shell.run(
        "flow list --queue mail --state active,waiting_children --state failed"
    ).lines == [
        "ID QUEUE NAME STATE AGE FOR FAILED STEP PARAMETERS",
        f"{flow_id} mail send waiting_children 0ms - - -",
    ]
    for flags in ("--queue other", "--template other", "--state failed"):
        assert shell.run(f"flow list {flags}")[:2] == (0, "")


def test_get_summarizes_a_flow(shell, broker):
    flow_id = add_flow(broker, 1, "FAIL_PARENT")
    broker.fail(broker.claim())
    result = shell.run("flow get", flow_id)
    assert {"State: failed", "Nodes: 2 failed"} <= set(result.lines)
    assert "child_failed: " in result.out
    assert shell.run("flow get f1") == (3, "", "error: flow f1 not found (FLOW_NOT_FOUND)\n")
