"""Tracks which of a job's checkpoints the current run has reached."""

import functools
from collections.abc import Sequence
from typing import Final

from anvilmq_proto.v1 import types_pb2 as types

_NOT_PROGRESS: Final = (
    types.CHECKPOINT_KIND_SIGNAL,
    types.CHECKPOINT_KIND_MESSAGE,
    types.CHECKPOINT_KIND_COMPENSATION,
    types.CHECKPOINT_KIND_LATE_BRANCH,
    types.CHECKPOINT_KIND_PATCH,
)


class History:
    """The steps, tries, calls, waits and patches that earlier runs saved.

    Attributes:
        patches: The patches that the job has taken and this run has yet to reach.
        is_strict: Whether the run must reach the work that strict runs saved, and later runs must
            reach its own.
        has_hashes: Whether the job's work is saved with hashes of its arguments. This is false for
            a job that a release before 0.12 started, which keeps the rules that it began with.
    """

    def __init__(self, job_id: str, stored: Sequence[types.Checkpoint], *, is_strict: bool) -> None:
        self._job_id = job_id
        self._progress = [old for old in stored if old.kind not in _NOT_PROGRESS]
        self._reached: set[str] = set()
        self.reach = self._reached.add
        self.has_progress = bool(self._progress)
        self.has_hashes = not self._progress or any(
            old.HasField("arguments_hash") for old in self._progress
        )
        patches = (old for old in stored if old.kind == types.CHECKPOINT_KIND_PATCH)
        self.patches = {
            patch.name for patch in patches if patch.value == b"true" and not patch.abandoned
        }
        self.is_strict = is_strict
        required = (
            old
            for old in self._progress
            if old.HasField("required_after_turn") and not old.abandoned
        )
        self._required = (
            sorted(required, key=lambda old: old.required_after_turn)[::-1] if is_strict else []
        )

    def goes_beyond(self, seen: int) -> bool:
        """Return whether the last saved work is unreached, or an outcome follows this turn."""
        last_name, last_turn = self._end
        return seen < last_turn or (last_name is not None and last_name not in self._reached)

    @functools.cached_property
    def _end(self) -> tuple[str | None, int]:
        kept = [old for old in self._progress if not old.abandoned]
        if not kept:
            return None, 0
        return kept[-1].name, max(old.turn for old in kept)

    def unreached(self) -> list[types.Checkpoint]:
        """Return the progress that this run should still reach, oldest first."""
        unreached, may_be_nested = [], False
        for old in reversed(self._progress):
            is_step = old.kind == types.CHECKPOINT_KIND_STEP
            if old.name in self._reached:
                may_be_nested |= is_step
            # Earlier releases did not mark nested steps. Those have no turn, and precede the step
            # that contains them.
            elif not (old.abandoned or (may_be_nested and is_step and not old.turn)):
                unreached.append(old)
        return unreached[::-1]

    def is_overdue(self, seen: int) -> bool:
        """Return whether an earlier run had begun something by this turn that the current run has
        not reached.
        """
        # An unfinished call does not record when it began.
        return any(
            old.after_turn <= seen and (old.turn or old.kind != types.CHECKPOINT_KIND_CALL)
            for old in self.unreached()
        )

    def missing_patch(self) -> str:
        """Return the reason to hold the job if the run has not reached one of its patches."""
        name = min(self.patches.copy(), default="")
        return (
            name
            and f"the job has taken the patch {name!r}, which this code did not reach. Deploy code that has it."
        )

    def missing_work(self, seen: int) -> str:
        """Return the reason to hold the job if the run has not reached what a strict run had begun
        by this turn.
        """
        required = self._required
        while required and required[-1].name in self._reached:
            required.pop()
        if not (self.is_strict and required and required[-1].required_after_turn <= seen):
            return ""
        return (
            f"this run has not reached {required[-1].name!r}, which an earlier run saved. Either the code has changed, "
            "or its path depends on data that it reads outside a step, or on the order of a set. Restore the code, or use job.patched(). "
            f"If no step was renamed, run `anvilmq job continue {self._job_id}`."
        )
