"""Selects the tests with the `thorough` marker, which are too slow for CI."""

import os

import pytest

IS_ENABLED = os.environ.get("ANVILMQ_TEST_THOROUGH") == "1"


def is_omitted(item: pytest.Item) -> bool:
    """Return whether to omit a test. A test always runs if the command line names its file."""
    if IS_ENABLED or not item.get_closest_marker("thorough"):
        return False
    directory = item.config.invocation_params.dir
    named_files = {(directory / argument.partition("::")[0]).resolve() for argument in item.config.args}
    return item.path.resolve() not in named_files
