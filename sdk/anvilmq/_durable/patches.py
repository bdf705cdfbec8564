"""Decides and saves whether a job uses the new branch after a change to its handler's code."""

import contextlib
import sys

from anvilmq._durable.run import DurableRun
from anvilmq._transport.routines import Routine
from anvilmq.outcomes import Suspended
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as wire


def patched(run: DurableRun, name: str, *, deprecated: bool = False) -> Routine[bool]:
    run.check_name(name)
    run.forbid_in_step(name, "be a patch")
    replay = run.replay
    replay.history.patches.discard(name)
    stored = replay.find(types.CHECKPOINT_KIND_PATCH, name)
    is_saved = name in run.saved_patches or (stored is not None and not stored.abandoned)
    if stored is not None:
        run.decisions[name] = stored.value
    elif name not in run.decisions:
        run.check_can_continue()
        yield from replay.catch_up()
        run.decisions.setdefault(
            name,
            b"false" if replay.history.unreached() else b"deprecated" if deprecated else b"true",
        )
    is_taken = run.decisions[name] != b"false"
    if deprecated and not is_taken:
        replay.hold(
            f"the job needs the code from before the patch {name!r}. Restore job.patched() and that code."
        )
    if not is_saved and not replay.is_stub:
        yield from _save(run, name)
        run.saved_patches[name] = sys.exception()
    return is_taken


def abandon_after(run: DurableRun, error: BaseException | None) -> Routine[None]:
    """Release the patches that were taken while handling the run's error, if the next run will not
    see that error.
    """
    if isinstance(error, Exception) and not run.replay.failures.caused(error):
        with contextlib.suppress(Suspended):
            for name, handled in tuple(run.saved_patches.items()):
                if handled is not None and handled in (error, error.__context__):
                    yield from _save(run, name, abandoned=True)


def _save(run: DurableRun, name: str, *, abandoned: bool = False) -> Routine[None]:
    kind, replay = types.CHECKPOINT_KIND_PATCH, run.replay
    with replay.paused():
        yield from run.save(
            wire.StepResult(
                kind=kind,
                name=name,
                value=run.decisions[name],
                after_turn=replay.seen,
                abandoned=abandoned,
            )
        )
