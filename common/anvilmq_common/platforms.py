"""The error for features that need POSIX signals, file locks or Unix sockets."""

from __future__ import annotations

import sys


class UnsupportedPlatform(RuntimeError):
    """A feature cannot run on this operating system."""


def require_posix(feature: str) -> None:
    """Raise UnsupportedPlatform on Windows. Call this before importing the feature's modules."""
    if sys.platform == "win32":
        raise UnsupportedPlatform(
            f"{feature} does not run on Windows; run it in WSL, which `wsl --install` sets up"
        )
