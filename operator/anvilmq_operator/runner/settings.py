"""The runner's settings, which come from its pod."""

import os
import sys
from pathlib import Path

from anvilmq_operator import settings
from anvilmq_operator.pools import RunnerConfig
from anvilmq_operator.render import pool


def read_config() -> RunnerConfig:
    """Read the configuration that the operator put in the pod's annotation."""
    return RunnerConfig.decode(Path(pool.CONFIG_FILE).read_text(encoding="ascii"))


def read_access() -> settings.Access:
    """Return the address of the API server and the pod's credentials."""
    account = Path(settings.SERVICE_ACCOUNT)
    return settings.Access(settings.api_server(os.environ), account / "token", account / "ca.crt")


def read_memory_limit_mib() -> int:
    """Return the container's memory limit. Kubernetes reports the node's memory for a container
    without one.
    """
    return int(os.environ.get(pool.MEMORY_LIMIT, sys.maxsize))
