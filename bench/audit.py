"""Counts one account's requests in the Kubernetes API server's audit log."""

import json
import os
from collections import Counter, defaultdict
from pathlib import Path
from typing import Final

_WRITES: Final = frozenset({"create", "update", "patch", "delete"})


class AuditLog:
    """Follows the audit log from its current end."""

    def __init__(self, path: Path, account: str) -> None:
        self._path = path
        self._account = account
        self._file = path.open("rb")
        self._file.seek(0, 2)
        self._partial_line = b""
        self._writes: dict[str, Counter[str]] = defaultdict(Counter)
        self._requests = Counter[str]()

    def read(self) -> int:
        """Read new entries and return the number of writes among them."""
        # Check for rotation before reading, so that no entry in the old file is missed.
        is_rotated = not os.path.samestat(self._path.stat(), os.fstat(self._file.fileno()))
        *lines, self._partial_line = (self._partial_line + self._file.read()).split(b"\n")
        writes = sum(self._count(line) for line in lines if self._account.encode() in line)
        if is_rotated:
            self._file.close()
            self._file = self._path.open("rb")
        return writes + (self.read() if is_rotated else 0)

    def close(self) -> None:
        """Stop following the log."""
        self._file.close()

    def reset(self) -> None:
        """Reset the counts."""
        self.read()
        self._requests.clear()
        self._writes.clear()

    def requests(self) -> Counter[str]:
        """Read new entries, and return the number of each kind of request, such as "get
        pods/log".
        """
        self.read()
        return self._requests.copy()

    def writes_to(self, resource: str) -> Counter[str]:
        """Return the write count of each object of a resource type, including subresources."""
        return Counter(self._writes[resource])

    def _count(self, line: bytes) -> bool:
        event = json.loads(line)
        if event["user"]["username"] != self._account:
            return False
        target = event.get("objectRef", {"resource": "discovery"})
        self._requests[
            f"{event['verb']} {target['resource']}/{target.get('subresource', '')}".rstrip("/")
        ] += 1
        if is_write := event["verb"] in _WRITES:
            self._writes[target["resource"]][target.get("name", "")] += 1
        return is_write
