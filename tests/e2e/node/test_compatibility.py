"""The classes, types and members of each released Node.js client still exist."""

from tests.compatibility.interfaces import incompatibilities
from tests.compatibility.node_exports import node


def test_nothing_released_is_removed():
    assert incompatibilities(node) == []
