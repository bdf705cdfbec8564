"""Fixtures for the tests of schedules."""

import pytest

from tests.unit.conformance.schedules.billing import Billing, at


@pytest.fixture
def billing(schedules):
    """Provide a nightly schedule at 09:00, after its first run has failed."""
    billing = Billing(schedules)
    billing.fail_until(at(2, 9))
    return billing


@pytest.fixture
def nightly(schedules):
    """Provide a nightly schedule that has not run yet."""
    return Billing(schedules)
