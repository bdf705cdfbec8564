"""The version of AnvilMQ. Reading the package's metadata would slow down every client's start."""

__version__ = "0.12.0"
