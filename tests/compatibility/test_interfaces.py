"""Released names, arguments, flags, settings, metrics, CRD fields and Helm values still exist."""

import pytest

from tests.compatibility.interfaces import INTERFACES, incompatibilities


@pytest.mark.parametrize("interface", INTERFACES)
def test_nothing_released_is_removed_or_newly_required(interface):
    assert incompatibilities(interface) == []
