"""YAML, time and table formatting."""

import io
import json
import logging

import pytest
import yaml
from hypothesis import given
from hypothesis import strategies as st

from anvilmq import durations
from anvilmq_cli.flows import views
from anvilmq_cli.output import tables
from anvilmq_cli.output.printer import Format, Printer
from anvilmq_cli.output.terminal import Terminal, escape_controls
from anvilmq_cli.workers import worker_logs
from anvilmq_common import time_text
from anvilmq_manifests import yaml_loader, yaml_text
from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate

JSON = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**63), 2**63)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(), inner, max_size=4),
    max_leaves=12,
)


@given(JSON)
def test_yaml_round_trips(value):
    text = yaml_text.dump(value)
    assert yaml.safe_load(text) == value
    assert yaml_loader.load_all(text.encode()) == [value]


@given(JSON, st.booleans())
def test_manifests_round_trip(value, allow_unicode):
    manifests = [{"a": value}, {"b": value}]
    text = yaml_text.dump_manifests(manifests, allow_unicode=allow_unicode)
    assert yaml_loader.load_all(text.encode()) == manifests


@pytest.mark.parametrize(
    ("value", "allow_unicode", "expected"),
    [
        ("echo 🚀\necho é\n", True, "a: |\n  echo 🚀\n  echo é\n"),
        ("🚀 done", True, "a: 🚀 done\n"),
        ("🚀", False, 'a: "\\U0001F680"\n'),
        ("\ue00001f680", True, 'a: "\ue00001f680"\n'),
        ("\U000e0041", True, 'a: "\\U000E0041"\n'),
    ],
    ids=["script", "one line", "ASCII", "resembles a placeholder", "invisible"],
)
def test_manifests_keep_emoji_readable(value, allow_unicode, expected):
    assert yaml_text.dump_manifests([{"a": value}], allow_unicode=allow_unicode) == expected


def test_yaml_uses_block_style_and_quotes_ambiguous_strings():
    assert yaml_text.dump({"items": [{"id": "1e3", "a": "y"}]}) == 'items:\n- id: "1e3"\n  a: "y"\n'


@pytest.mark.parametrize(
    ("ms", "text"),
    [
        (-5, "0ms"),
        (0, "0ms"),
        (999, "999ms"),
        (1_000, "1s"),
        (61_000, "1m1s"),
        (3_600_000, "1h"),
        (90_061_000, "1d1h"),
    ],
)
def test_short_durations_use_at_most_two_units(ms, text):
    assert time_text.short(ms) == text


@given(st.integers(0, 2**50))
def test_exact_durations_round_trip(ms):
    assert durations.parse_ms(time_text.exact(ms)) == ms


def test_timestamps_are_utc_with_milliseconds():
    assert time_text.iso(1_900_000_000_007) == "2030-03-17T17:46:40.007Z"
    assert time_text.iso(0) == ""


@given(st.text())
def test_control_characters_are_escaped(text):
    result = escape_controls(text)
    assert all(c.isprintable() or c in "\n\t" for c in result)
    assert escape_controls(result) == result


def test_columns_align_with_wide_characters():
    assert tables.aligned([["名前", "b"], ["c", ""]]) == ["名前   b", "c      -"]


def test_cell_is_a_single_line():
    assert tables.one_line("a\n b\t\x1b[1mc\x1b[2J") == "a b c\\x1b[2J"


def test_plain_worker_log_escapes_control_characters():
    record = logging.makeLogRecord({"msg": "a\x1b[2J", "exc_text": "ValueError: \x07"})
    assert worker_logs.PlainLines().format(record).endswith("a\\x1b[2J\nValueError: \\x07")


def test_json_worker_log_escapes_control_characters_and_keeps_their_values():
    text = "größe \x1b\x9b2J \u202eexe.txt \U000e0001"
    record = logging.makeLogRecord({"msg": text, "levelname": "INFO", "response": {"body": text}})
    line = worker_logs.JsonLines().format(record)
    assert line.isprintable()
    assert "größe" in line
    assert (json.loads(line)["event"], json.loads(line)["response"]) == (text, {"body": text})


def test_text_that_stdout_cannot_encode_is_escaped_as_json():
    stdout = io.TextIOWrapper(io.BytesIO(), encoding="ascii", write_through=True)
    Terminal(io.StringIO(), stdout, io.StringIO()).write('{"description": "café 🎉"}')
    assert json.loads(stdout.buffer.getvalue()) == {"description": "café 🎉"}


@pytest.mark.parametrize("newer_field", [b"", b"\xf8\x7f\x01"])
def test_export_warns_if_it_omits_a_field_of_a_newer_broker(newer_field):
    template, out, err = (
        FlowTemplate(name="migrate", concurrency={"limit": 1}),
        io.StringIO(),
        io.StringIO(),
    )
    template.concurrency.MergeFromString(newer_field)
    Printer(Terminal(io.StringIO(), out, err), Format.YAML).one(template, views.template(0))
    assert out.getvalue() == "name: migrate\nconcurrency:\n  limit: 1\n"
    assert ("upgrade the CLI" in err.getvalue()) == bool(newer_field)
