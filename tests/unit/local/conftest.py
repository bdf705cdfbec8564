"""Local runs use the SDK's test environment, so these tests share its fixtures."""

from tests.unit.sdk.conftest import app, fixed_start

__all__ = ["app", "fixed_start"]
