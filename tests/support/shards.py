"""Run a range of seeds on every core, with a module that takes --first and --seeds."""

import argparse
import os
import subprocess
import sys


def split(seeds, count):
    """Divide a range into at most `count` consecutive ranges of similar size."""
    shards = (
        seeds[len(seeds) * index // count : len(seeds) * (index + 1) // count]
        for index in range(count)
    )
    return [shard for shard in shards if shard]


def main():
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("module", help="The module to run. Unknown options are passed to it.")
    parser.add_argument("--first", type=int, default=0, help="First seed.")
    parser.add_argument("--seeds", type=int, required=True, help="Number of seeds.")
    options, arguments = parser.parse_known_args()
    command = [sys.executable, "-m", options.module, *arguments]
    seeds = range(options.first, options.first + options.seeds)
    processes = [
        subprocess.Popen([*command, f"--first={shard.start}", f"--seeds={len(shard)}"])
        for shard in split(seeds, os.cpu_count())
    ]
    codes = [process.wait() for process in processes]
    return any(codes)


if __name__ == "__main__":
    sys.exit(main())
