"""Validation of flow template parameters."""

import pytest

from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.flows import parameters
from anvilmq_broker.domain.flows.parameters import Parameter

STRING, INTEGER, NUMBER, BOOLEAN, OBJECT, ARRAY = range(1, 7)


def test_defaults_are_filled_in_and_an_unspecified_type_is_a_string() -> None:
    declared = [
        Parameter("day"),
        Parameter("n", INTEGER, "3"),
        Parameter("o", OBJECT, '{"a":null}'),
    ]
    assert parameters.bind(declared, '{"day":"monday","n":9007199254740991}') == {
        "day": "monday",
        "n": 2**53 - 1,
        "o": {"a": None},
    }


@pytest.mark.parametrize(
    ("type_", "good", "bad"),
    [
        (STRING, '"x"', ["1", "null", "true", '["x"]']),
        (INTEGER, "-7", ["7.0", "7e0", "true", '"7"', "9007199254740992", "null"]),
        (NUMBER, "7.5", ["true", '"7"', "[]"]),
        (NUMBER, "7", ["null"]),
        (BOOLEAN, "false", ["0", '"false"']),
        (OBJECT, "{}", ["[]", "null"]),
        (ARRAY, "[]", ["{}", '"a"']),
    ],
)
def test_wrong_type_is_rejected_as_a_value_and_as_a_default(
    type_: int, good: str, bad: list[str]
) -> None:
    declared = [Parameter("p", type_)]
    assert not isinstance(parameters.bind(declared, f'{{"p":{good}}}'), Rejection)
    assert parameters.check([Parameter("p", type_, good)]) is None
    for text in bad:
        rejection = parameters.bind(declared, f'{{"p":{text}}}')
        assert isinstance(rejection, Rejection)
        assert (rejection.reason, rejection.metadata["parameter"]) == ("PARAMETER_INVALID", "p")
        assert parameters.expects_string(rejection) == (type_ == STRING)
        bad_default = parameters.check([Parameter("p", type_, text)])
        assert bad_default is not None
        assert (bad_default.reason, bad_default.field) == (
            "TEMPLATE_INVALID",
            "parameters[0].default_json",
        )


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ("{}", "day is required"),
        ('{"day":"x","dya":1}', "did you mean 'day'?"),
        ("[]", "a JSON object"),
        ("{", "a JSON object"),
        pytest.param('{"day":' + "[" * 100_000, "a JSON object", id="deep nesting"),
        ('{"day":"x"}', 'must be one of "a", "b"'),
    ],
)
def test_missing_unknown_and_disallowed_values_are_rejected(given: str, message: str) -> None:
    rejection = parameters.bind([Parameter("day", STRING, None, "", ('"a"', '"b"'))], given)
    assert isinstance(rejection, Rejection)
    assert rejection.reason == "PARAMETER_INVALID"
    assert message in rejection.message


@pytest.mark.parametrize(
    ("declared", "field"),
    [
        ([Parameter("1x")], "parameters[0].name"),
        ([Parameter("a-b")], "parameters[0].name"),
        ([Parameter("x" * 64)], "parameters[0].name"),
        ([Parameter("x"), Parameter("x")], "parameters[1].name"),
        ([Parameter("x", 7)], "parameters[0].type"),
        ([Parameter("x", INTEGER, None, "", ("1", '"2"'))], "parameters[0].enum_json[1]"),
        ([Parameter("x", INTEGER, "3", "", ("1", "2"))], "parameters[0].default_json"),
        ([Parameter("x", ARRAY, "[" * 5_000 + "]" * 5_000)], "parameters[0].default_json"),
    ],
)
def test_invalid_declaration_is_rejected_with_its_path(
    declared: list[Parameter], field: str
) -> None:
    rejection = parameters.check(declared)
    assert rejection is not None
    assert (rejection.reason, rejection.field) == ("TEMPLATE_INVALID", field)
