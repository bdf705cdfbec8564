"""Generates lease tokens and retry jitter."""

import os
import random
from base64 import urlsafe_b64encode
from collections.abc import Callable
from typing import Final

_TOKEN_BYTES: Final = 18
"""144 bits encode to 24 base64 characters without padding."""
_TOKEN_TEXT: Final = 24
_TOKENS: Final = 256


class SystemRandomSource:
    """The random source used in production. `draw(n)` must return n unpredictable bytes."""

    def __init__(self, draw: Callable[[int], bytes] = os.urandom) -> None:
        self._draw = draw
        self._tokens: list[str] = []
        self._spread = random.Random(draw(16)).random

    def token(self) -> str:
        """Return a new, unguessable lease token."""
        if not self._tokens:
            # Generate tokens in bulk to avoid one system call per token.
            text = urlsafe_b64encode(self._draw(_TOKEN_BYTES * _TOKENS)).decode()
            self._tokens = [text[at : at + _TOKEN_TEXT] for at in range(0, len(text), _TOKEN_TEXT)]
        return self._tokens.pop()

    def spread(self) -> float:
        """Return a random number in [0, 1) for jitter."""
        return self._spread()
