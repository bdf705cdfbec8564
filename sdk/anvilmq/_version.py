"""The installed version of AnvilMQ."""

from importlib import metadata

__version__ = metadata.version("anvilmq")
