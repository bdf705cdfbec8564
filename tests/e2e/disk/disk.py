"""Replays the log from shim.c, and reconstructs what a disk could contain after losing power.

File contents are durable once the file is flushed. A file's name is durable once its directory is
flushed. The creation of a directory is not modelled.
"""

import struct
from pathlib import Path
from typing import NamedTuple

_HEADER = struct.Struct("4q")
_SECTOR = 512


class Operation(NamedTuple):
    position: int
    """The size of the log before this operation."""
    kind: str
    path: Path
    offset: int
    data: bytes


def read_log(log):
    content, position = log.read_bytes(), 0
    while position + _HEADER.size <= len(content):
        kind, offset, path_size, data_size = _HEADER.unpack_from(content, position)
        start = position + _HEADER.size + path_size
        end = start + data_size
        if end > len(content):
            return
        yield Operation(
            position,
            chr(kind),
            Path(content[start - path_size : start].decode()),
            offset,
            content[start:end],
        )
        position = end


def _change(content, kind, offset, data):
    content.extend(bytes(max(0, offset - len(content))))
    content[offset : offset + len(data) if kind == "w" else None] = data


class _File:
    def __init__(self, content=b""):
        self.durable = bytearray(content)
        self.pending = []

    def flush(self):
        for change in self.pending:
            _change(self.durable, *change)
        self.pending.clear()

    def after_power_cut(self, survives, torn):
        content = self.durable.copy()
        for kind, offset, data in self.pending:
            size = _SECTOR if torn else len(data) or 1
            for start in range(0, len(data) or 1, size):
                if survives():
                    _change(content, kind, offset + start, data[start : start + size])
        return content


class Disk:
    """Starts from the current contents of a directory."""

    def __init__(self, root):
        self._root = root
        # The ballast only reserves space, and is too large to copy for every cut.
        paths = [path for path in root.rglob("*") if path.is_file() and path.name != "ballast"]
        self._files = {path: _File(path.read_bytes()) for path in paths}
        self._durable_files = dict(self._files)

    def apply(self, operation):
        _, kind, path, offset, data = operation
        if kind in "wt":
            self._files.setdefault(path, _File()).pending.append((kind, offset, data))
        elif kind == "r":
            # Creating a file is not recorded, so an empty file first appears here.
            self._files[Path(data.decode())] = self._files.pop(path, _File())
        elif kind == "u":
            self._files.pop(path, None)
        elif kind == "s" and path in self._files:
            self._files[path].flush()
        elif kind == "s":
            self._durable_files = {
                name: file for name, file in self._durable_files.items() if name.parent != path
            }
            self._durable_files |= {
                name: file for name, file in self._files.items() if name.parent == path
            }

    def cut_power(self, target, rng):
        """Write a disk image in which unflushed changes are all lost, partly lost, torn or all
        kept.
        """
        probability, torn = rng.choice([(0, False), (0.5, False), (0.95, True), (1, False)])

        def survives():
            return rng.random() < probability

        for path in sorted(self._files | self._durable_files):
            if file := (self._files if survives() else self._durable_files).get(path):
                copy = target / path.relative_to(self._root)
                copy.parent.mkdir(parents=True, exist_ok=True)
                copy.write_bytes(file.after_power_cut(survives, torn))
