"""Remembers the state in which each local file last matched the workspace of a run.

A comparison with that state shows whether the user, a step or both have changed a file since.
"""

import hashlib
import os
import stat
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from anvilmq_local import fixtures
from anvilmq_local.fixtures import Fixture, Version


class Baseline(NamedTuple):
    """A file as it was in the workspace. `is_input` says whether it was copied in."""

    version: Version
    is_input: bool


class FileHistory(msgspec.Struct, kw_only=True):
    """The files that a run has received and exported. Names are bytes, as they need not be UTF-8.

    Attributes:
        fixtures: The digest of each file that was copied in, by the hash of its name.
        fixture_names: The names of those files. Version 0.8 did not save them.
        fixture_directory: The absolute path that they came from. Version 0.8 did not save it.
        exported: The workspace's version of each exported file, by the hash of its absolute path.
    """

    fixtures: dict[str, str] = {}
    fixture_names: list[bytes] = []
    fixture_directory: bytes | None = None
    exported: dict[str, Version] = {}

    def changed(self, current: Sequence[Fixture]) -> list[Fixture]:
        """Return the fixtures that are new, or that differ from their copies."""
        return [
            fixture
            for fixture in current
            if self.fixtures.get(_hash(fixture.name)) != fixture.digest
        ]

    def deleted(self, directory: Path, current: Sequence[Fixture]) -> dict[str, bool]:
        """Return the names that were copied in from a directory, but that it no longer has.

        Each maps to whether it was a directory.
        """
        if os.fsencode(directory) != self.fixture_directory:
            return {}  # Another directory only adds to the workspace.
        names = set(map(os.fsdecode, self.fixture_names)) - {fixture.name for fixture in current}
        return {
            name: stat.S_ISDIR(Version.parse(self.fixtures[_hash(name)]).mode)
            for name in sorted(names)
        }

    def record_copy(self, directory: Path, current: Sequence[Fixture]) -> None:
        """Record that the workspace has received the fixtures of a directory."""
        for fixture in self.changed(current):
            self.exported.pop(_hash(directory / fixture.name), None)
        self.fixtures = {_hash(fixture.name): fixture.digest for fixture in current}
        self.fixture_names = [os.fsencode(fixture.name) for fixture in current]
        self.fixture_directory = os.fsencode(directory)

    def record_export(
        self, directory: Path, name: str, *, in_workspace: Version, on_disk: Version
    ) -> None:
        """Record that a file in a directory has the content of the workspace's file."""
        self.exported[_hash(directory / name)] = in_workspace
        if os.fsencode(directory) == self.fixture_directory:
            # A resumed run must not take the exported file for an edited input.
            if _hash(name) not in self.fixtures:
                self.fixture_names.append(os.fsencode(name))
            self.fixtures[_hash(name)] = on_disk.digest

    def is_in_source(self, directory: Path, name: str) -> bool:
        """Return whether a path is inside the directory that was copied into the workspace."""
        if self.fixture_directory is None:
            return False
        return (directory / name).is_relative_to(os.fsdecode(self.fixture_directory))

    def baseline(self, directory: Path, name: str) -> Baseline | None:
        """Return the state in which a file in a directory last matched, or None if it never did."""
        path = directory / name
        source = directory
        if self.fixture_directory is not None:
            source = Path(os.fsdecode(self.fixture_directory))
        digest = None
        if path.is_relative_to(source):
            digest = self.fixtures.get(_hash(path.relative_to(source)))
        is_input = digest is not None and self.fixture_directory is not None
        exported = self.exported.get(_hash(path))
        if exported is not None:
            return Baseline(exported, is_input=False)
        if digest is None:
            return None
        local = Version.parse(digest)
        return Baseline(local._replace(mode=fixtures.copied_mode(local.mode)), is_input)


def _hash(path: str | Path) -> str:
    return hashlib.sha256(os.fsencode(path)).hexdigest()[:32]
