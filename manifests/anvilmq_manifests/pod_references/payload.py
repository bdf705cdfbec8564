"""The reserved object in a step's data, and the header that goes with it."""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

RESERVED: Final = "anvilmq.io/references"
TEXT_HEADER: Final = "anvilmq-text-references"
"""The header with a digest of the references that stay as text in a job's pod.

Releases before 0.5 did not set it.
"""
_PREFIX: Final = f'"{RESERVED}":'
_NO_DATA: Final = "$(data)"
"""The key that tells a step without data from one whose data is an empty object."""


def digest(references: Iterable[str]) -> str:
    """Return the value of TEXT_HEADER for these references."""
    return hashlib.sha256("".join(sorted(references)).encode()).hexdigest()[:16]


def attach(data: bytes, values: Mapping[str, object]) -> bytes:
    """Add the reserved object to a step's data, and keep every other byte.

    The data must be empty or a JSON object.
    """
    member = _PREFIX.encode() + msgspec.json.encode(
        {**values, **({} if data else {_NO_DATA: ""})}, order="sorted"
    )
    before, _, after = (data or b"{}").partition(b"{")
    return b"%s{%s%s%s" % (before, member, b"" if after.lstrip().startswith(b"}") else b",", after)


def detach(payload: str) -> tuple[str, dict[str, msgspec.Raw] | None]:
    """Remove the reserved object from a payload, which undoes `attach`.

    Return the remaining payload and the object's values, which are None if there was no object.
    """
    try:
        members = msgspec.json.decode(payload, type=dict[str, msgspec.Raw])
        reserved = bytes(members.pop(RESERVED))
        values = msgspec.json.decode(reserved, type=dict[str, msgspec.Raw])
    except KeyError, msgspec.DecodeError, ValueError, RecursionError:
        return payload, None
    # `attach` adds the key _NO_DATA if the step had no data, so the pod gets "" and not "{}".
    if _NO_DATA in values and not members:
        return "", values
    # `attach` inserts the object as the first member. Cut that text out, so that the rest of the
    # payload keeps its exact bytes.
    member = _PREFIX + reserved.decode() + ("," if members else "")
    if f"{{{member}" in payload:
        return payload.replace(member, "", 1), values
    # The object is no longer first, because someone has edited the job. Encode the rest again.
    return msgspec.json.encode(members).decode(), values
