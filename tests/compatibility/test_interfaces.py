"""Released names, arguments, flags, settings, metrics, CRD fields and Helm values still exist."""

import pytest

from tests.compatibility.interfaces import INTERFACES, REQUIRED, baseline


@pytest.mark.parametrize("interface", INTERFACES)
def test_nothing_released_is_removed_or_newly_required(interface):
    released = set(baseline(interface).read_text().splitlines())
    current = set(interface())
    removed = sorted(fact for fact in released - current if REQUIRED not in fact)
    newly_required = sorted(fact for fact in current - released if fact.partition(REQUIRED)[0] in released)
    assert released
    assert removed + newly_required == []
