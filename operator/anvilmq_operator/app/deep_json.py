"""Lets the process decode any object that the API server accepts, so that one object cannot crash a
watch.
"""

import json
import json.scanner
import sys
from typing import Any, Final

RECURSION_LIMIT: Final = 50_000
"""The API server accepts JSON nested 10,000 levels deep, and a copy uses two frames per level."""


class _Decoder(json.JSONDecoder):
    def raw_decode(self, s: str, idx: int = 0) -> tuple[Any, int]:
        try:
            return super().raw_decode(s, idx)
        except RecursionError:
            # The thread's stack limits the C scanner. The Python one follows the recursion limit.
            fallback: Any = json.JSONDecoder()
            fallback.scan_once = json.scanner.py_make_scanner(fallback)  # type: ignore[attr-defined]
            return json.JSONDecoder.raw_decode(fallback, s, idx)


def install() -> None:
    """Raise the recursion limit and replace the decoder of `json.loads`, which kopf calls."""
    sys.setrecursionlimit(RECURSION_LIMIT)
    json._default_decoder = _Decoder()  # type: ignore[attr-defined]  # noqa: SLF001 - there is no public hook
