"""The group history checker reports each kind of violation, and nothing that timing explains."""

import pytest

from tests.support.group_history import WHOLE_QUEUE, GroupHistory, Lease, Limits, Pause


def run(position, start, end, group="a", final=True):
    return Lease(group, position, start - 0.1, start, end, final)


@pytest.mark.parametrize(
    ("leases", "limits", "pauses", "expected"),
    [
        ([run(0, 1, 2, final=False), run(0, 3, 4), run(1, 5, 6)], {}, [], []),
        ([run(1, 1, 2), run(0, 3, 4)], {}, [], ["order"]),
        ([run(1, 1, 2), run(0, 3, 4)], {"a": Limits(2)}, [], ["order"]),
        ([run(0, 1, 2, final=False), run(1, 3, 4), run(0, 5, 6)], {}, [], ["order"]),
        ([run(0, 1, 3), run(1, 2, 4)], {}, [], ["exclusion", "order"]),
        ([run(0, 1, 3), run(1, 2, 4)], {"a": Limits(2)}, [], []),
        ([run(0, 1, 3), run(0, 2, 4, "b")], {WHOLE_QUEUE: Limits(1)}, [], ["exclusion"]),
        ([run(0, 1, 2)], {}, [Pause("a", 0.5, 1.5)], ["pause"]),
        ([run(0, 1, 2)], {}, [Pause("a", 0.95, 1.5), Pause("b", 0, 9)], []),
        ([run(0, 1, 2)], {WHOLE_QUEUE: Limits(9)}, [Pause(WHOLE_QUEUE, 0, 9)], ["pause"]),
        ([run(0, 1, 2), run(1, 3, 4)], {"a": Limits(1, 1, 3)}, [], ["rate"]),
        ([run(0, 1, 2), run(1, 3, 4)], {"a": Limits(1, 1, 2)}, [], []),
    ],
)
def test_violations(leases, limits, pauses, expected):
    history = GroupHistory(limits={"a": Limits()} | limits, leases=leases, pauses=pauses)
    assert [violation.partition(":")[0] for violation in history.violations()] == expected
