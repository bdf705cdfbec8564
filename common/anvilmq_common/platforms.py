"""The errors for features that need a POSIX system or an optional dependency."""

import sys


class UnsupportedPlatform(RuntimeError):
    """A feature cannot run on this operating system."""


class MissingExtra(Exception):
    """A feature needs an extra that is not installed. The message says how to install it."""


def require_posix(feature: str) -> None:
    """Raise UnsupportedPlatform on Windows. Call this before importing the feature's modules."""
    if sys.platform == "win32":
        raise UnsupportedPlatform(
            f"{feature} does not run on Windows; run it in WSL, which `wsl --install` sets up"
        )
