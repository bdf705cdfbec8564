"""The error for a manifest that was pasted from a web page or a chat names the cause."""

import pytest

from anvilmq_manifests import parsing
from anvilmq_manifests.specs import ManifestError


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("apiVersion: v1\nkind:\u00a0Queue\nspec: {}\n", "Line 2 has a no-break space"),
        ("kind: Secret\ntype:\u00a0Opaque\ndata: {}\n", "Line 2 has a no-break space"),
        ("apiVersion:\u00a0v1\nkind: Queue\n", "Line 1 has a no-break space"),
        ("spec:\n\tpaused: true\n", "Line 2 is indented with a tab"),
        ("```yaml\nkind: Queue\n```\n", "Line 1 is a Markdown code fence"),
        ("env: {value: $(steps.a.result?.id)}\n", "Line 1 has a reference with a question mark"),
        ("args: [http://shop/report?day=1]\n", "kubectl rejects an unquoted question mark"),
        ("main: {command:[date]}\n", "Line 1 has no space after a colon"),
        ("main: {image:, name: a}\n", "Line 1 has no space after a colon"),
        ("script: |\n  \tdate\n", "Line 2 is indented with a tab"),
        ('text: "\\ud83d\\ude80"\n', "Line 1 has an escaped surrogate"),
    ],
)
def test_error_names_the_invisible_or_foreign_character(text, remedy):
    with pytest.raises(ManifestError, match=remedy):
        parsing.parse(text.encode(), "queue.yaml")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a:\tb", "b"),
        ("a: b\t# comment", "b"),
        ("a: b\tc", "b\tc"),
        ("a: [b,\tc]", ["b", "c"]),
        ("a: 0 0 ? * *", "0 0 ? * *"),
        ("a: ['b?']", ["b?"]),
        ("a:\n- [b]\n- c?", [["b"], "c?"]),
    ],
)
def test_tabs_and_question_marks_are_accepted_where_kubectl_accepts_them(text, expected):
    assert parsing.parse(text.encode(), "queue.yaml") == [{"a": expected}]


def test_syntax_error_in_a_very_long_line_does_not_hang():
    with pytest.raises(ManifestError, match="invalid YAML"):
        parsing.parse(b"a: @" + b"[" * 5_000_000, "queue.yaml")


def test_such_characters_are_kept_in_values():
    text = "script: |\n  ```\n  \tprice:\u00a05\n"
    assert parsing.parse(text.encode(), "queue.yaml") == [{"script": "```\n\tprice:\u00a05\n"}]
