"""The environment that commands inherit from the worker."""

import os
from typing import Final

_CREDENTIALS: Final = (
    "ANVILMQ_TOKEN",
    "ANVILMQ_TOKEN_FILE",
    "ANVILMQ_CLIENT_CERT_FILE",
    "ANVILMQ_CLIENT_KEY_FILE",
)


def inherited_environment() -> dict[str, str]:
    """Return the worker's variables, without its broker credentials or the details of a job that
    started it.
    """
    return {
        name: value
        for name, value in os.environ.items()
        if name not in _CREDENTIALS and not name.startswith("ANVILMQ_JOB_")
    }
