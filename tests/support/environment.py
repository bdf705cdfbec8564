"""The environment that the tests give to the product's processes."""

import os
from collections.abc import Mapping


def without_settings(variables: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Leave out the user's settings, and the tests' own variables, which a broker would reject."""
    return {name: value for name, value in variables.items() if not name.startswith("ANVILMQ_")}
