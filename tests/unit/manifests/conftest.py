"""These tests run manifests in the SDK's test environment, which must start at a fixed time."""

from tests.unit.sdk.conftest import fixed_start

__all__ = ["fixed_start"]
