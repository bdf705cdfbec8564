"""Selects the tests with the `thorough` marker, which are too slow for CI, and the size of random
tests.
"""

import os

import pytest

IS_ENABLED = os.environ.get("ANVILMQ_TEST_THOROUGH") == "1"


def is_omitted(item: pytest.Item) -> bool:
    """Return whether to omit a test. A test always runs if the command line names its file."""
    if IS_ENABLED or not item.get_closest_marker("thorough"):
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
