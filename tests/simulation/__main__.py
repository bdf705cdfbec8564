"""Runs many seeds of the simulation, and prints those that meet a fault."""

import argparse
import asyncio
import gc
import logging
import sys

import structlog

from tests.simulation import history, schedules, waiting


def _drop_expected(_logger, _level, event):
    if event["event"] == "storage_full":
        raise structlog.DropEvent
    return event


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="First seed.")
    parser.add_argument("--seeds", type=int, default=5_000, help="Number of seeds.")
    parser.add_argument(
        "--postgres-every",
        type=int,
        default=100,
        help="Run every Nth seed on PostgreSQL, or 0 for none.",
    )
    parser.add_argument(
        "--calls", action="store_true", help="Print the calls of each seed that fails."
    )
    kinds = parser.add_mutually_exclusive_group()
    kinds.add_argument(
        "--pairs",
        action="store_true",
        help="Run each seed twice instead, once with days before each repair.",
    )
    kinds.add_argument(
        "--schedules",
        action="store_true",
        help="Compare the records of one scheduler with a ledger instead.",
    )
    options = parser.parse_args()
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.ERROR))
    structlog.configure(processors=[_drop_expected, *structlog.get_config()["processors"]])
    gc.freeze()
    failures, every = 0, options.postgres_every
    for seed in range(options.first, options.first + options.seeds):
        database = (
            "postgres"
            if every and seed % every == every - 1
            else "libsql"
            if seed % 100 == 50
            else "memory"
        )
        calls = []
        try:
            if options.pairs:
                waiting.run_pair(seed, database)
            elif options.schedules:
                asyncio.run(schedules.run(seed, database, calls))
            else:
                asyncio.run(history.run(seed, database, calls))
        except Exception as error:  # noqa: BLE001 - report every failing seed
            failures += 1
            print(
                *calls * options.calls,
                f"seed {seed} on {database}: {error!r}",
                sep="\n",
                flush=True,
            )
        if (count := seed + 1 - options.first) % 100 == 0 or count == options.seeds:
            print(f"{failures} of {count} seeds failed", flush=True)
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
