"""Keeps a local run away from the broker that the environment names."""

import os


def forget_broker() -> None:
    """Remove the broker's address from this process's environment, so that no app in the user's
    code can reach it.
    """
    os.environ.pop("ANVILMQ_URL", None)
