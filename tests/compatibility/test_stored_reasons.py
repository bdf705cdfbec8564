"""The broker stores why a result is missing as text, so the starts of three reasons are a stored
format.
"""

import pytest

from anvilmq_broker.domain.flows import step_rules
from anvilmq_broker.domain.flows.references import Source
from anvilmq_broker.domain.flows.step_rules import Outcome

UNAVAILABLE = "text/vnd.anvilmq.unavailable"


def test_new_reasons_start_with_the_released_bytes():
    large, binary = Outcome(1, "0", result_bytes=300_000), Outcome(1, "7", result_bytes=1)
    reason, content_type = step_rules.array_result([large], {})
    assert (reason[:31], content_type) == (b"the results of its items total ", UNAVAILABLE)
    sources = {".7": Source(b"\xff", "application/octet-stream")}
    assert step_rules.array_result([binary], sources) == (
        b"the result of item 7 is not JSON",
        UNAVAILABLE,
    )
    _, content_type = step_rules.root_result([Outcome(1, "a")], {}, is_step=True)
    assert content_type.startswith('application/json; omitted={"a":"the result of step \'a\' ')


@pytest.mark.parametrize(
    ("data", "content_type", "is_lost"),
    [
        (b"the results of its items total any later wording", UNAVAILABLE, False),
        (b"the result of item 12 is not JSON", UNAVAILABLE, False),
        (b"{}", 'application/json; omitted={"a":"the result of step any later wording"}', False),
        (b"the last line is not JSON", UNAVAILABLE, True),
        (b"{}", 'application/json; omitted={"a":"the last line is not JSON"}', True),
    ],
)
def test_only_the_released_starts_mean_that_nothing_was_lost(data, content_type, is_lost):
    assert bool(step_rules.lost_cause(Source(data, content_type))) == is_lost
