"""YAML scalars, encodings, size limits and field names in errors."""

import json
from pathlib import Path

import pytest

from anvilmq_cli.jobs import json_lines
from anvilmq_manifests import yaml_loader

SCHEDULE = "name: a\nschedule: '@daily'\njobTemplate:\n  queue: q\n  name: n\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (
            "[17:30, 1:2.5, 2030-01-01, =, 0x, 1e999]",
            ["17:30", "1:2.5", "2030-01-01", "=", "0x", "1e999"],
        ),
        ("[0o17, 017, 089, 0X1F, 0b11, 1_000, +1]", [15, 15, 89, 31, 3, 1000, 1]),
        ("[1e-3, 12e03, -.5, 1_0.5]", [0.001, 12000, -0.5, 10.5]),
        ("[No, on, ~, '1']", [False, True, None, "1"]),
        ("{on: 1, 2: 3, 1.5: 1}", {"true": 1, "2": 3, "1.5": 1}),
    ],
)
def test_scalars_match_kubectl(text, expected):
    assert yaml_loader.load_all(text.encode()) == [expected]


def test_y_and_n_stay_strings():
    assert yaml_loader.load_all(b"{y: n}") == [{"y": "n"}]


@pytest.mark.parametrize(
    ("name", "data", "code", "message"),
    [
        ("'n'", '{"y": !!str N}', 0, ""),
        (
            "n",
            "{}",
            0,
            "warning: stdin: line 5: kubectl reads y and n as booleans; put them in quotes\n",
        ),
        (
            "n",
            "{y: [N]}",
            0,
            "warning: stdin: lines 5, 6: kubectl reads y and n as booleans; put them in quotes\n",
        ),
        (
            "on",
            "{}",
            1,
            "error: stdin: a: spec.params[0].name: must be a string, got a boolean; put it in quotes\n",
        ),
    ],
)
def test_text_that_kubectl_reads_as_a_boolean_is_reported_in_a_manifest(
    shell, name, data, code, message
):
    header = "apiVersion: anvilmq.io/v1alpha1\nkind: FlowTemplate\nmetadata: {name: a}\nspec:\n"
    spec = f"  params: [{{name: {name}}}]\n  steps: [{{name: s, job: {{queue: q, name: j, data: {data}}}}}]"
    result = shell.run("flow template lint -", stdin=header + spec)
    assert (result.code, result.err) == (code, message)


def test_empty_optional_fields_are_unset(shell):
    shell.run("schedule apply -", stdin=SCHEDULE)
    result = shell.run(
        "schedule apply -", stdin=f"{SCHEDULE}  labels:\n  priority:\ntimeZone:\ncatchUpPolicy:\n"
    )
    assert result.lines[1].startswith("a unchanged")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (
            "[&a0 [x], " + ", ".join(f"&a{n + 1} [*a{n}, *a{n}]" for n in range(40)) + "]",
            "expands to more than",
        ),
        (f"[&a {'x' * 20_000}{', *a' * 1_000}]", "expands to more than"),
        ("&a [*a]", "refers to a value that contains it"),
        ("[" * 300 + "]" * 300, "more than 200 levels"),
        (".nan", "cannot be represented in JSON"),
        ('"\\ud800"', "surrogate"),
    ],
    ids=["many values", "long values", "cycle", "nesting", "nan", "surrogate"],
)
def test_unusable_payload_is_rejected_before_connecting(shell, data, message):
    result = shell.run("schedule apply -", stdin=f"{SCHEDULE}  data: {data}")
    assert (result.code, shell.connections) == (2, [])
    assert message in result.err


@pytest.mark.parametrize(
    "command",
    ["schedule lint big", "flow add -", "add q n -d @big", "flow run t --params -", "load q big"],
)
def test_oversized_input_is_rejected(shell, command):
    data = b"[" + b" " * yaml_loader.MAX_BYTES
    Path("big").write_bytes(data)
    result = shell.run(command, stdin=data)
    assert result.code == 2
    assert "16 MiB" in result.err


def test_load_rejects_an_oversized_line_and_continues(shell, broker):
    result = shell.run(
        "load q - --name n", stdin=b"1" * (json_lines.MAX_LINE_BYTES + 99) + b"\n2\n"
    )
    assert "line 1: is longer than 15 MiB" in result.err
    assert [job.data for job in broker.jobs()] == [b"2"]


@pytest.mark.parametrize(
    ("command", "encoding"),
    [
        *(
            (command, "Windows-1252")
            for command in ("load q -", "load q - --name n", "add q n -d -", "flow add -")
        ),
        ("load q -", "UTF-16"),
        ("add q n -d -", "UTF-16"),
    ],
)
def test_wrong_encoding_is_named(shell, broker, command, encoding):
    result = shell.run(command, stdin='{"name": "n", "data": "Málaga"}'.encode(encoding))
    assert result.code in {1, 2}
    assert encoding in result.err
    assert not broker.jobs()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_manifest_can_have_a_byte_order_mark(shell, encoding):
    assert shell.run("schedule lint -", stdin=SCHEDULE.encode(encoding)).code == 0


@pytest.mark.parametrize(
    ("flags", "indent", "payload"),
    [
        ("", None, b"[1]"),
        ("", 2, b"[1]"),
        ("--name n", 2, b'{"name":"n","data":[1]}'),
        ("--name n --array", None, b'{"name":"n","data":[1]}'),
    ],
)
def test_load_accepts_a_json_array(shell, broker, flags, indent, payload):
    assert (
        shell.run(
            f"load q - {flags}", stdin=json.dumps([{"name": "n", "data": [1]}] * 2, indent=indent)
        ).code
        == 0
    )
    assert [job.data for job in broker.jobs()] == [payload] * 2


def test_lines_that_are_arrays_remain_payloads(shell, broker):
    assert "--array" in shell.run("load q - --name n", stdin="[1,2]\n").err
    shell.run("load q - --name n", stdin="[3]\n[4]\n")
    assert [job.data for job in broker.jobs()] == [b"[1,2]", b"[3]", b"[4]"]


def test_truncated_array_adds_nothing(shell, broker):
    assert shell.run("load q - --name n", stdin="[\n1,\n2\n").code == 2
    assert not broker.jobs()


FLOW = "name: t\nnodes:\n- {name: a, job: {queue: q, name: n}}\n"
BAD_FLOW = FLOW + "- {name: b, parent: a, job: {queue: q, name: n, headers: {A_b: c}}}"


@pytest.mark.parametrize(
    ("command", "text", "field"),
    [
        ("schedule apply", SCHEDULE + "timeZone: Mars/Base", ": timeZone: "),
        ("schedule apply", SCHEDULE.replace("@daily", "61 * * * *"), ": schedule: "),
        ("schedule apply", SCHEDULE + "  headers: {A_b: c}", ": jobTemplate.headers"),
        (
            "schedule apply",
            "name: a\nspec: {schedule: {everyMs: 1}, job: {queue: q, name: n}}",
            ": spec.schedule.everyMs: ",
        ),
        ("flow template apply", BAD_FLOW, ": nodes[1].job.headers"),
        ("flow add", BAD_FLOW, ": nodes[1].job.headers"),
        ("flow add", f"{FLOW}---\n{BAD_FLOW}", "stdin (2): t: nodes[1].job.headers"),
        ("load q", '{"name": "n", "policy": {"maxAttempts": 0}}', ": policy.maxAttempts: "),
        (
            "load q --atomic",
            '{"name": "n", "policy": {"maxAttempts": 0}}',
            "line 1: policy.maxAttempts: ",
        ),
        ("load q", '{"name": "n", "delay_ms": -1}', ": delay_ms: "),
    ],
)
def test_broker_errors_use_the_field_names_in_the_file(shell, command, text, field):
    assert field in shell.run(command, "-", stdin=text).err


@pytest.mark.parametrize(
    ("expression", "code", "warns"),
    [
        ("0 0 * * SAT-SUN", 0, False),
        ("@every 1h30m", 0, False),
        ("@manual", 0, False),
        ("*/45 * * * *", 0, True),
        ("*/90 * * * *", 1, False),
        ("0 12 * * ? *", 1, False),
        ("0 0 31 2 *", 0, True),
        ("61 * * * *", 1, False),
        ("@reboot", 1, False),
    ],
)
def test_lint_checks_cron_expressions_offline(shell, expression, code, warns):
    result = shell.run("schedule lint -", stdin=SCHEDULE.replace("@daily", expression))
    assert result.code == code
    assert ("warning" in result.out) == warns
    assert shell.connections == []


def test_apply_warns_about_a_misleading_expression(shell):
    result = shell.run("schedule apply -", stdin=SCHEDULE.replace("@daily", "*/45 * * * *"))
    assert result.code == 0
    assert result.err.startswith("warning: a: ")


def test_merge_key_at_the_top_of_a_mapping_gives_way_to_the_written_keys():
    (document,) = yaml_loader.load_all(b"base: &base {a: 1, b: 2}\nown: {c: 3, <<: *base, a: 4}")
    assert document["own"] == {"a": 4, "b": 2, "c": 3}


def test_merge_key_may_repeat_the_value_of_a_key_above_it():
    (document,) = yaml_loader.load_all(b"base: &base {a: x, b: 2}\nown: {a: 'x', <<: *base}")
    assert document["own"] == {"a": "x", "b": 2}


@pytest.mark.parametrize("value", ["4", "'1'", "[1]"])
def test_merge_key_below_a_key_that_it_changes_is_rejected(value):
    with pytest.raises(ValueError, match=r"line 2: << sets a key .* move << to the top"):
        yaml_loader.load_all(f"base: &base {{a: 1}}\nown: {{a: {value}, <<: *base}}".encode())
