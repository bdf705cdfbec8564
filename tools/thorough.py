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
    """Run every command, print each part's time and failed commands, and return whether all passed."""
    summary = []
    has_passed = True
    for name, part in parts.items():
        start = time.monotonic()
        failed = [command for command in part.run if not _run_command(name, command)]
        outcome = "FAILED" if failed else "passed"
        summary.append(f"{name:<20} {time.monotonic() - start:5.0f} s  {outcome}")
        if failed:
            has_passed = False
            summary += [f"    {command}" for command in failed]
            if part.needs:
                summary.append(f"    This part needs: {', '.join(part.needs)}.")
    print("", *summary, sep="\n")
    return has_passed


def _run_command(name: str, command: str) -> bool:
    print(f"==> {name}: {command}", flush=True)
    return subprocess.call(["bash", "-c", command], cwd=ROOT, env=environment()) == 0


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
    elif not run_parts({name: parts[name] for name in options.names or parts}):
        sys.exit(1)


if __name__ == "__main__":
    main()
