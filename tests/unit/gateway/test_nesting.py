"""New JSON is rejected beyond a fixed depth, however deep the interpreter can decode."""

import json
import random
import sys

import pytest

from anvilmq_broker.domain import nesting
from anvilmq_broker.domain.flows import parameters, substitution
from anvilmq_broker.domain.nesting import MAX_DEPTH
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.convert import graphs, schedulers
from anvilmq_broker.gateway.errors import Rejected
from anvilmq_common.references import SubstitutionError
from anvilmq_proto.v1.scheduler_service_pb2 import FlowTarget

OBJECT = next(number for number, kind in parameters.TYPES.items() if kind.python == (dict,))


@pytest.fixture(autouse=True)
def _allow_deep_decoding():
    sys.setrecursionlimit(2 * MAX_DEPTH)


def nested(depth, value="1"):
    return '{"a":' + "[" * (depth - 1) + value + "]" * (depth - 1) + "}"


def test_brackets_in_strings_and_closed_siblings_do_not_count():
    generator = random.Random(0)
    for _ in range(200):
        strings = ",".join(
            json.dumps("".join(generator.choices('[]{}"\\\\ä', k=8))) for _ in range(3)
        )
        for depth in (MAX_DEPTH, MAX_DEPTH + 1):
            text = f"[{strings},[[]],{nested(depth - 1, strings)},{strings}]"
            assert (
                nesting.is_too_deep(text)
                == nesting.is_too_deep(text.encode())
                == (depth > MAX_DEPTH)
            )
    assert not nesting.is_too_deep(json.dumps("[" * 2 * MAX_DEPTH))


@pytest.mark.parametrize(
    "check",
    [
        pytest.param(
            lambda text: validate.json_text(text, "field", 65_536), id="progress and error details"
        ),
        pytest.param(lambda text: graphs.parse_parameters(text, "field"), id="run parameters"),
        pytest.param(
            lambda text: schedulers._parse_flow_target(
                FlowTarget(template="t", parameters_json=text), "field"
            ),
            id="scheduler parameters",
        ),
        pytest.param(lambda text: substitution.check_json(text.encode(), ()), id="template data"),
    ],
)
def test_input_is_accepted_up_to_the_limit(check):
    check(nested(MAX_DEPTH))
    with pytest.raises((Rejected, SubstitutionError)) as caught:
        check(nested(MAX_DEPTH + 1))
    error = caught.value
    assert nesting.TOO_DEEP in (
        error.rejection.message if isinstance(error, Rejected) else str(error)
    )


def test_parameter_defaults_are_accepted_up_to_the_limit():
    assert parameters.check([parameters.Parameter("x", OBJECT, nested(MAX_DEPTH))]) is None
    rejection = parameters.check([parameters.Parameter("x", OBJECT, nested(MAX_DEPTH + 1))])
    assert rejection.message == f"parameters[0].default_json: {nesting.TOO_DEEP}"


def test_stored_templates_and_parameters_beyond_the_limit_still_render():
    text = nested(MAX_DEPTH + 1)
    assert substitution.render_json(text.encode(), {}) == text.encode()
    assert list(parameters.bind([parameters.Parameter("x", OBJECT, text)], "")) == ["x"]
