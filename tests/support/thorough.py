"""Selects the tests with the `thorough` marker, which are too slow for CI, and the size of random
tests.

ANVILMQ_TEST_THOROUGH=1 adds the marked tests to a run. With the value `only`, no others run.
"""

import os

import pytest

_MODE = os.environ.get("ANVILMQ_TEST_THOROUGH")
IS_ENABLED = _MODE in {"1", "only"}


def is_omitted(item: pytest.Item) -> bool:
    """Return whether to omit a test. A marked test runs if the command line names its file."""
    if not item.get_closest_marker("thorough"):
        return _MODE == "only"
    if IS_ENABLED:
        return False
    if item.config.args_source is not pytest.Config.ArgsSource.ARGS:
        return True  # The paths come from `testpaths`, in which a suite lists its files.
    directory = item.config.invocation_params.dir
    named_files = {
        (directory / argument.partition("::")[0]).resolve() for argument in item.config.args
    }
    return item.path.resolve() not in named_files


def size(variable: str, default: int) -> int:
    """Return the number of runs of a random test. Without the variable, `make thorough` doubles the
    default.
    """
    return int(os.environ.get(variable, 2 * default if IS_ENABLED else default))
