"""Runs many histories of a schedule, and prints those that break a statement of the ledger."""

import argparse
import asyncio
import gc
import logging
import sys
import time
import traceback
from collections import Counter

import structlog

from tests.simulation.on_call import history, sequences
from tests.simulation.on_call.scenario import generate

_PROGRESS_EVERY = 100


def _parse_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="First seed.")
    parser.add_argument("--seeds", type=int, default=2_000, help="Number of seeds.")
    parser.add_argument(
        "--sequences",
        action="store_true",
        help=f"Number every short sequence. The first {sequences.count(3)} have up to three actions.",
    )
    parser.add_argument(
        "--postgres-every", type=int, default=0, help="Run every Nth seed on PostgreSQL."
    )
    parser.add_argument(
        "--without", nargs="+", default=[], help="Options, incidents and commands to leave out."
    )
    parser.add_argument(
        "--explain", action="store_true", help="Shrink each failing seed, and print what happened."
    )
    parser.add_argument(
        "--trace", action="store_true", help="Print what happened, without shrinking."
    )
    parser.add_argument(
        "--real-timers", action="store_true", help="Keep the product's timers, which is slow."
    )
    return parser.parse_args()


async def _run_seed(seed, options, counts):
    """Add a history's commands to `counts`, and return whether it passed."""
    scenario = sequences.numbered(seed) if options.sequences else generate(seed)
    for name in options.without:
        scenario = scenario.without(name)
    uses_postgres = options.postgres_every and (seed + 1) % options.postgres_every == 0
    database = "postgres" if uses_postgres else "memory"
    played = await history.run(scenario, database, real_timers=options.real_timers)
    counts.update(played.person.counts)
    broken = played.ledger.broken
    if broken and options.explain:
        played = await history.run(await history.shrink(scenario, next(iter(broken))), database)
    if options.trace or (broken and options.explain):
        print(*played.ledger.trace, sep="\n")
    for statement, detail in broken.items():
        print(f"seed {seed} ({scenario.kind}, {database}): {statement.value}: {detail}", flush=True)
    return not broken


def main():
    options = _parse_arguments()
    logging.disable(logging.CRITICAL)  # Handlers fail on purpose.
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    gc.freeze()
    gc.set_threshold(50_000)
    counts = Counter()
    failures = 0
    started_s = time.process_time()
    for seed in range(options.first, options.first + options.seeds):
        try:
            has_passed = asyncio.run(_run_seed(seed, options, counts))
        except Exception:  # noqa: BLE001 - report every failing seed
            has_passed = False
            print(f"seed {seed}: {traceback.format_exc(limit=-3)}", flush=True)
        failures += not has_passed
        finished = seed - options.first + 1
        if finished % _PROGRESS_EVERY == 0:
            print(f"ran seeds {options.first} to {seed}, of which {failures} failed", flush=True)
    print(", ".join(f"{name}: {count}" for name, count in sorted(counts.items())))
    seed_s = (time.process_time() - started_s) / options.seeds
    print(f"{failures} of {options.seeds} seeds failed, with {seed_s:.2f} s of CPU time per seed")
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
