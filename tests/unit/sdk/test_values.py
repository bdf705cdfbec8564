"""The SDK and the broker agree on which names are valid."""

from collections.abc import Callable

import pytest

from anvilmq._codec import option_values
from anvilmq_broker.gateway import validate
from anvilmq_broker.gateway.errors import Rejected

NAMES = [
    "a",
    "",
    "a b",
    "_a.b:c-d",
    ".a",
    "-a",
    "a\n",
    "ä",
    "a" * 128,
    "a" * 129,
    "ä" * 64,
    "ä" * 65,
    "\x7f",
    "\x85",
]


@pytest.mark.parametrize("name", [*NAMES, "\u2028"], ids=ascii)
def test_name_validation_matches_the_broker(name: str) -> None:
    assert option_values.is_queue_name(name) == is_accepted(validate.queue, name)
    assert option_values.is_job_name(name) == is_accepted(validate.name, name)


def is_accepted(check: Callable[[str], object], name: str) -> bool:
    try:
        check(name)
    except Rejected:
        return False
    return True
