"""A Node.js feature that a released broker lacks fails before it has any effect."""

from tests.compatibility.released_brokers import release  # noqa: F401
from tests.e2e.node.commands import PROGRAMS, run


def test_call_is_rejected_and_changes_nothing(release):  # noqa: F811
    name, url = release
    assert " fail 0" in run(
        "node", "--test-reporter=spec", PROGRAMS / "older-broker.js", ANVILMQ_URL=url, RELEASE=name
    )
