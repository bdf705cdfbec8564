"""Decides whether a job contains the text that a person searches for.

The store supplies the searched fields, which `SEARCHED_COLUMNS` in `columns.sql` lists.
"""

import json
from typing import Final

from anvilmq_broker.domain import ids

MAX_PAYLOAD_BYTES: Final = 8 << 10
"""Larger payloads are not searched."""
_MIN_ID_PART: Final = 6
"""Shorter text, such as "send" or "42", would match unrelated job IDs by chance."""
_WHITESPACE: Final = b" \t\r\n"
_decode_json: Final = json.JSONDecoder(strict=False).decode


class Search:
    """A search that ignores letter case and, in payloads, whitespace and JSON escapes."""

    def __init__(self, text: str) -> None:
        self._text = text.casefold()
        self._payload_texts = {_fold(text), _fold(_unescape(text) or text)} - {b""}
        self._id_part = text.upper()
        self.may_be_in_id = len(text) >= _MIN_ID_PART and ids.has_only_id_characters(self._id_part)

    def matches(
        self, number: int, created_ms: int, fields: list[str | None], payload: bytes | None
    ) -> bool:
        """Return whether the text is in a job's ID, its text fields or its payload."""
        if self.may_be_in_id and self._id_part in ids.encode(created_ms, number):
            return True
        return self._is_in(fields, payload, if_undecodable=False)

    def may_match_ids(self, lowest: tuple[int, int], highest: tuple[int, int]) -> bool:
        """Return False if no ID can match, given the bounds of the creation times and numbers."""
        return self.may_be_in_id and ids.may_contain(self._id_part, lowest, highest)

    def may_match_any(self, fields: list[str | None], payloads: bytes | None) -> bool:
        """Return False if the joined fields and payloads of many jobs cannot match."""
        # One payload with an invalid escape prevents the decoding of all the others.
        return self._is_in(fields, payloads, if_undecodable=True)

    def _is_in(
        self, fields: list[str | None], payload: bytes | None, *, if_undecodable: bool
    ) -> bool:
        for field in fields:
            if field and self._text in field.casefold():
                return True
        if not payload:
            return False
        # The stored form counts too, because a backslash is not an escape outside of JSON.
        stored = payload.decode(errors="replace")
        if self._is_in_payload(stored):
            return True
        if "\\" not in stored:
            return False
        decoded = _unescape(stored)
        return if_undecodable if decoded is None else self._is_in_payload(decoded)

    def _is_in_payload(self, payload: str) -> bool:
        folded = _fold(payload)
        return any(map(folded.__contains__, self._payload_texts))


def _fold(text: str) -> bytes:
    return text.casefold().encode(errors="replace").translate(None, _WHITESPACE)


def _unescape(text: str) -> str | None:
    """Decode the JSON escapes in any text, or return None if it has an invalid escape."""
    # Escape every quote exactly once, so that the whole text is one JSON string.
    body = text.replace("\\\\", "\\u005c").replace('\\"', '"').replace('"', '\\"')
    try:
        return str(_decode_json(f'"{body}"'))
    except ValueError:
        return None
