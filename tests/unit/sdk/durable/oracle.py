"""Compares a durable handler with the same program in plain Python."""

import asyncio

from anvilmq import CancelRequested, errors
from tests.support import handler_programs as programs


async def run_plain(program, winners, version=1):
    async def call(job, name, fails):
        world.effects.append((name, name))
        if fails:
            raise errors.JobFailed(
                name, job_id="", finish_reason="", attempts=0, error_message=name
            )
        return name.upper()

    async def disturb(point, *, can_suspend):
        pass

    world, others = programs.World(), asyncio.all_tasks()
    try:
        outcome = await programs.Interpreter(
            programs.PlainJob(winners), world, call, disturb, version
        ).run(program)
    except (Exception, CancelRequested) as error:  # noqa: BLE001
        outcome = type(error).__name__
    await asyncio.gather(*asyncio.all_tasks() - others, return_exceptions=True)
    return outcome, world


async def compare(seed, program, outcome, world):
    """Return how a job differs from a plain run of the version that its patch selected, or None."""
    decisions = world.paths.pop("patch", set())
    expected_outcome, expected = await run_plain(
        program, world.paths, 2 if True in decisions else 1
    )
    expected.paths.pop("patch", None)
    repeats = world.tries() - expected.tries() - world.interrupted
    if True in decisions:
        # The old code may have gone past the patch without saving anything, or crashed in its first
        # step there.
        world.paths = {
            name: paths & expected.paths[name]
            for name, paths in world.paths.items()
            if name in expected.paths
        }
        world.effects = [effect for effect in world.effects if effect in expected.effects]
    for subject, actual, wanted in [
        ("one decision", len(decisions) <= 1, True),
        ("paths", world.paths, expected.paths),
        ("outcome", outcome, expected_outcome),
        ("missing side effects", expected.tries() - world.tries(), {}),
        ("repeated side effects", repeats, {}),
        ("order of side effects", world.order(), expected.order()),
    ]:
        if actual != wanted:
            return f"seed {seed}: {subject}: {actual} instead of {wanted} in {program}"
    return None
