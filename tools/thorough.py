"""Run the parts of `make thorough`, which tests/thorough.yaml lists."""

import argparse
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import msgspec

ROOT: Final = Path(__file__).resolve().parents[1]
TABLE: Final = ROOT / "tests" / "thorough.yaml"


class Part(msgspec.Struct, forbid_unknown_fields=True):
    """A group of long tests.

    Attributes:
        tests: What the part tests.
        run: Its shell commands.
        needs: The prerequisites that it cannot install itself.
    """

    tests: str
    run: list[str]
    needs: list[str] = []


def read_parts() -> dict[str, Part]:
    """Return the parts by name."""
    return msgspec.yaml.decode(TABLE.read_bytes(), type=dict[str, Part])


def environment() -> dict[str, str]:
    """Return the environment of a part's commands."""
    inherited = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    programs = os.path.relpath(Path(sys.executable).parent, ROOT)
    return inherited | {"ANVILMQ_TEST_THOROUGH": "1", "BIN": programs}


def run_parts(parts: dict[str, Part]) -> bool:
    """Run every command, print each part's time and failed commands, and return whether all
    passed.
    """
    summary = []
    has_passed = True
    remaining = list(parts)
    for name, part in parts.items():
        start = time.monotonic()
        try:
            failed = [command for command in part.run if not _run_command(name, command)]
        except KeyboardInterrupt:
            has_passed = False
            summary.append(_heading(name, start, "INTERRUPTED"))
            summary.append(
                f'To run the remaining parts: make thorough PART="{" ".join(remaining)}"'
            )
            break
        remaining.remove(name)
        summary.append(_heading(name, start, "FAILED" if failed else "passed"))
        if failed:
            has_passed = False
            summary += [f"    {command}" for command in failed]
            if part.needs:
                summary.append(f"    This part needs: {', '.join(part.needs)}.")
    print("", *summary, sep="\n")
    return has_passed


def _heading(name: str, start: float, outcome: str) -> str:
    return f"{name:<20} {time.monotonic() - start:5.0f} s  {outcome}"


def _run_command(name: str, command: str) -> bool:
    print(f"==> {name}: {command}", flush=True)
    process = subprocess.Popen(["bash", "-c", command], cwd=ROOT, env=environment())
    try:
        return process.wait() == 0
    except KeyboardInterrupt:
        # Ctrl-C has also reached the command, which may need minutes to delete its cluster.
        print(
            "Waiting for the command to clean up. Press Ctrl-C again to stop waiting.", flush=True
        )
        process.wait()
        raise


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="the parts to run; the default is all of them")
    parser.add_argument("--list", action="store_true", help="describe the parts")
    parser.add_argument("--json", action="store_true", help="print the parts' names as JSON")
    options = parser.parse_args()
    parts = read_parts()
    if options.list:
        for name, part in parts.items():
            print(f"  {name:<20} {part.tests}")
    elif options.json:
        print(json.dumps(list(parts)))
    elif unknown := [name for name in options.names if name not in parts]:
        sys.exit(f"error: PART={unknown[0]} is not a part; `make parts` lists them")
    else:
        if not options.names:
            print(
                f"Running all {len(parts)} parts, which takes several hours. PART=NAME selects one."
            )
        if not run_parts({name: parts[name] for name in options.names or parts}):
            sys.exit(1)


if __name__ == "__main__":
    main()
