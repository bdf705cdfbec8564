"""YAML that would take minutes to parse or overflow the stack is refused with a message."""

import pytest

from anvilmq_manifests import parsing
from anvilmq_manifests.specs import ManifestError


def nested_through_aliases(levels):
    """Return a mapping in which each list holds the previous one."""
    lists = [f"a{level}: &a{level} [*a{level - 1}]\n" for level in range(2, levels)]
    return "a1: &a1 [x]\n" + "".join(lists)


def tag_directives(count):
    return "".join(f"%TAG !t{number}! tag:example.com,2030:\n" for number in range(count))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (tag_directives(1_001) + "---\na: 1\n", "more than 1,000 %TAG directives"),
        (nested_through_aliases(201), "line 200: values are nested more than 200 levels deep"),
        ("a: !!int 1:1:1\n", "the value does not match its tag"),
        ("a: !!float " + "1:" * 200 + "1\n", "the value does not match its tag"),
        ("a: !!int {!!value b: '1:1:1'}\n", "numbers in base 60 are not supported"),
        ("a: !number [1]\n", "expected a scalar node"),
    ],
    ids=[
        "directives",
        "nested aliases",
        "base 60 integer",
        "base 60 float",
        "base 60 mapping",
        "internal tag",
    ],
)
def test_hostile_yaml_is_refused(text, message):
    with pytest.raises(ManifestError, match=message):
        parsing.parse(text.encode(), "queue.yaml")


def test_aliases_can_nest_up_to_the_limit():
    [document] = parsing.parse(nested_through_aliases(200).encode(), "queue.yaml")
    assert document["a3"] == [[["x"]]]


def test_tag_directives_are_accepted_up_to_the_limit():
    text = tag_directives(1_000) + "---\na: !!int '12'\n"
    assert parsing.parse(text.encode(), "queue.yaml") == [{"a": 12}]
