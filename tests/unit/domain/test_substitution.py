"""Placeholder substitution in strings and JSON."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from anvilmq_broker.domain.flows import substitution
from anvilmq_common.references import SubstitutionError

VALUES = {
    "params.n": 7,
    "params.f": 1.5,
    "params.yes": True,
    "params.nothing": None,
    "params.s": 'a "b" $(params.n)',
    "params.o": {"k": [1]},
    "params.a": [1, "x"],
    "run.id": "F1",
    "run.date": "2030-01-02",
}
KNOWN = [name for name in VALUES if name.startswith("params.")]


@pytest.mark.parametrize(
    ("data", "rendered"),
    [
        ('"$(params.n)"', "7"),
        ('{"a": "$(params.o)", "b":["$(params.a)"]}', '{"a": {"k":[1]}, "b":[[1,"x"]]}'),
        ('["$(params.yes)","$(params.nothing)","$(params.f)"]', "[true,null,1.5]"),
        ('"n=$(params.n), f=$(params.f), $(params.yes)"', '"n=7, f=1.5, true"'),
        ('" $(params.n)"', '" 7"'),
        ('"$(params.n)$(params.n)"', '"77"'),
        ('"$(params.s)"', '"a \\"b\\" $(params.n)"'),
        ('"<$(params.s)>"', '"<a \\"b\\" $(params.n)>"'),
        ('"\\u0024(params.n)"', "7"),
        ('"$\\u0028params.n)"', "7"),
        (
            '["\\\\u0024(params.n)", "\\n\\"\\u0024(params.n)", "\\\\"]',
            '["\\\\u0024(params.n)", "\\n\\"7", "\\\\"]',
        ),
        ('"$$(params.n)"', '"$(params.n)"'),
        ('"$$$(x)"', '"$$(x)"'),
        ('"cost: 5$ ($)"', '"cost: 5$ ($)"'),
        (
            '{"$(params.n)": 1, "$(params.n)" : "$(run.id)"}',
            '{"$(params.n)": 1, "$(params.n)" : "F1"}',
        ),
        ('{"big":12345678901234567890123, "f":1.0e2, "t":"$(run.date)"}', None),
    ],
)
def test_json_strings_are_substituted_and_other_bytes_are_preserved(
    data: str, rendered: str | None
) -> None:
    expected = rendered or data.replace("$(run.date)", "2030-01-02")
    assert substitution.render_json(data.encode(), VALUES).decode() == expected
    substitution.check_json(data.encode(), KNOWN)


@pytest.mark.parametrize(
    ("text", "rendered"),
    [
        ("tenant-$(params.n)", "tenant-7"),
        ("$(params.yes)", "true"),
        ("$(params.s)", 'a "b" $(params.n)'),
        ("$$(params.n)", "$(params.n)"),
        ("no placeholder", "no placeholder"),
    ],
)
def test_plain_strings_receive_values_as_text(text: str, rendered: str) -> None:
    assert substitution.render(text, VALUES) == rendered


@pytest.mark.parametrize("text", ["$(params.o)", "$(params.a)", "x$(params.o)"])
def test_object_or_array_inside_text_is_rejected(text: str) -> None:
    with pytest.raises(SubstitutionError, match="whole value"):
        substitution.render(text, VALUES)


@pytest.mark.parametrize("text", ["$(params.absent)", "$(run.nr)", "$(n)", "$()", "$( params.n)"])
def test_unknown_placeholder_error_lists_the_known_names(text: str) -> None:
    with pytest.raises(SubstitutionError, match=r"use one of params\.a, .*run\.id"):
        substitution.check(text, KNOWN)
    with pytest.raises(SubstitutionError):
        substitution.check_json(msgspec.json.encode({"k": [text]}), KNOWN)
    with pytest.raises(SubstitutionError):
        substitution.render(text, VALUES)


@pytest.mark.parametrize("text", ["$(", "a $(params.n", "$(params.n $(params.n)"])
def test_unclosed_placeholder_is_rejected_with_a_remedy(text: str) -> None:
    with pytest.raises(SubstitutionError, match=r"use '\$\$\('"):
        substitution.check(text, KNOWN)


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"{",
        b"$(params.n)",
        b'"\xff$("',
        b"'a'",
        b'"a" "b"',
        pytest.param(b"[" * 100_000, id="deep nesting"),
    ],
)
def test_invalid_json_is_rejected(data: bytes) -> None:
    with pytest.raises(SubstitutionError, match="JSON"):
        substitution.check_json(data, KNOWN)
    with pytest.raises(SubstitutionError, match="JSON"):
        substitution.render_json(data, VALUES)


@given(
    st.recursive(
        st.none() | st.booleans() | st.integers() | st.text('ab$()\\"'),
        lambda x: st.lists(x, max_size=4) | st.dictionaries(st.text('ab$()\\":'), x, max_size=4),
        max_leaves=20,
    )
)
def test_escaped_json_renders_to_the_original(value: object) -> None:
    def escaped(node: object) -> object:
        if isinstance(node, str):
            return node.replace("$(", "$$(")
        if isinstance(node, list):
            return [escaped(item) for item in node]
        return (
            {key: escaped(item) for key, item in node.items()} if isinstance(node, dict) else node
        )

    data = msgspec.json.encode(escaped(value))
    assert msgspec.json.decode(substitution.render_json(data, {})) == msgspec.json.decode(
        msgspec.json.encode(value)
    )


@pytest.mark.parametrize(
    "text", ["$(params.s)" * 3, "$(params.s), $(params.n)$(params.s)$(params.s)"]
)
def test_inserted_values_cannot_exceed_the_budget(text: str) -> None:
    size = len(VALUES["params.s"])
    substitution.render("$(params.s)$(params.s)", VALUES, substitution.Budget(2 * size))
    with pytest.raises(substitution.BudgetExceeded):
        substitution.render(text, VALUES, substitution.Budget(2 * size + 1))
    with pytest.raises(substitution.BudgetExceeded):
        substitution.render_json(
            b'["$(params.o)","$(params.o)"]', VALUES, substitution.Budget(2 * len('{"k":[1]}') - 1)
        )


def test_repeated_placeholder_is_resolved_once_even_in_distinct_strings() -> None:
    lookups = []

    class Values(dict):
        def __getitem__(self, name):
            lookups.append(name)
            return super().__getitem__(name)

    data = b"[%s]" % b",".join(b'"%d-$(params.a)"' % index for index in range(1_000))
    assert substitution.render_json(data, Values({"params.a": "x"})) == data.replace(
        b"$(params.a)", b"x"
    )
    assert lookups == ["params.a"]
