"""The limit on the nesting of JSON that the broker interprets: progress, error details, parameters
and templates.

The depth at which a decoder raises RecursionError depends on the size of the thread's stack.
Callers therefore check new input here, and also handle RecursionError. Stored values are not
checked again, so that anything an earlier release stored keeps running.
"""

from itertools import accumulate
from typing import Final

MAX_DEPTH: Final = 4_096
TOO_DEEP: Final = f"is nested too deeply; flatten the JSON to at most {MAX_DEPTH} levels"

_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Maps each bracket to its effect on the depth, as a signed byte."""
_OTHER_BYTES: Final = bytes(byte for byte in range(256) if byte not in b'[{]}"')


def is_too_deep(text: str | bytes) -> bool:
    """Return whether JSON nests deeper than MAX_DEPTH. The syntax is not validated."""
    if len(text) <= MAX_DEPTH:
        return False
    data = text.encode(errors="replace") if isinstance(text, str) else text
    if data.count(b"[") + data.count(b"{") <= MAX_DEPTH:
        return False
    # Once the escaped quotes are removed, every second piece between quotes is outside a string.
    pieces = (
        data.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_STEPS, _OTHER_BYTES).split(b'"')
    )
    return max(accumulate(memoryview(b"".join(pieces[::2])).cast("b"), initial=0)) > MAX_DEPTH
