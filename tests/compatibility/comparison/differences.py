"""Runs programs on two versions, and finds the first action whose effects differ.

The versions' states diverge at that action, so the rest of the program is not compared.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from tests.compatibility.comparison import corrections, programs
from tests.compatibility.released_brokers import PACKAGES
from tests.support import git_history

CHECKOUT = "checkout"


class Difference(NamedTuple):
    """A program's steps on a release and on a later version, up to the first one that differs."""

    release: str
    seed: int
    released_steps: list[dict]
    later_steps: list[dict]

    @property
    def position(self):
        return len(self.released_steps) - 1

    @property
    def before(self):
        """The action's step on the release."""
        return self.released_steps[-1]

    @property
    def after(self):
        """The action's step on the later version."""
        return self.later_steps[-1]

    @property
    def actions(self):
        """The program up to and including the action."""
        return programs.generate(self.seed)[: self.position + 1]

    @property
    def lost(self):
        """The effects that only the release had."""
        return list(Counter(self.before["effects"]) - Counter(self.after["effects"]))

    @property
    def lost_runs(self):
        """The handler runs that only the release had, without its responses to requests."""
        return [effect for effect in self.lost if effect.startswith("hour ")]

    @property
    def gained(self):
        """The effects that only the later version had."""
        return list(Counter(self.after["effects"]) - Counter(self.before["effects"]))

    @property
    def correction(self):
        """The name of the listed correction that explains this, or None for a break."""
        for correction in corrections.BY_RELEASE[self.release]:
            if correction(self):
                return correction.__name__
        return None

    def __str__(self):
        lines = [f"{self.release}, seed {self.seed}, action {self.position}: {self.actions[-1]}"]
        lines += [f"  - {effect}" for effect in self.lost]
        lines += [f"  + {effect}" for effect in self.gained]
        return "\n".join(lines)


def run(version, seeds):
    """Yield the steps of each seed's program on a commit or on the checkout."""
    with tempfile.TemporaryDirectory() as scratch:
        source = git_history.ROOT
        if version != CHECKOUT:
            source = Path(scratch)
            git_history.extract(version, source, *PACKAGES)
        paths = [*(source / package for package in PACKAGES), git_history.ROOT]
        environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths))}
        command = [sys.executable, "-m", f"{__package__}.execution", *map(str, seeds)]
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
            yield from map(json.loads, process.stdout)
        assert process.returncode == 0, f"a program crashed on {version}"


def first(release, seed, released_steps, later_steps):
    """Return the first difference between two runs of a program, or None."""
    for position, (before, after) in enumerate(zip(released_steps, later_steps, strict=True)):
        if before["effects"] != after["effects"]:
            end = position + 1
            return Difference(release, seed, released_steps[:end], later_steps[:end])
    return None
