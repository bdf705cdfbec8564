"""Run the parts of `make thorough`, which tests/thorough.yaml lists.

Each part's latest result is saved with its commit. Without names, the parts that have passed on the
current commit are skipped, so that an interrupted run resumes.
"""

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
RESULTS: Final = ROOT / "build" / "thorough.json"
UNCOMMITTED: Final = "uncommitted"
"""Stands for code that no commit identifies. A result for it never causes a part to be skipped."""


class Part(msgspec.Struct, forbid_unknown_fields=True):
    """A group of long tests.

    Attributes:
        tests: What the part tests.
        run: Its shell commands.
        needs: The prerequisites that it cannot install itself.
        shares_cluster: Whether its commands and the neighbouring parts can use one kind cluster.
    """

    tests: str
    run: list[str]
    needs: list[str] = []
    shares_cluster: bool = False


class Result(msgspec.Struct):
    """The outcome of a part that ran to its end."""

    commit: str
    seconds: float
    failed_commands: list[str]


class SharedCluster:
    """Keeps one kind cluster between commands, and never deletes one that was already running."""

    def __init__(self) -> None:
        self._is_ours = False

    def provide(self, part_name: str) -> None:
        """Create the cluster if there is none. If that fails, the part's commands try again."""
        if self._is_ours or _run_command(part_name, 'make cluster ARGS="run true" 2>/dev/null'):
            return
        self._is_ours = True
        _run_command(part_name, "CLUSTER_LIBSQL=${CLUSTER_LIBSQL:-1} make cluster")

    def delete(self) -> None:
        """Delete the cluster, if `provide` created it."""
        if self._is_ours:
            self._is_ours = False
            _run_command("cluster", "make cluster ARGS=down")


def read_parts() -> dict[str, Part]:
    """Return the parts by name."""
    return msgspec.yaml.decode(TABLE.read_bytes(), type=dict[str, Part])


def environment() -> dict[str, str]:
    """Return the environment of a part's commands."""
    inherited = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
    programs = os.path.relpath(Path(sys.executable).parent, ROOT)
    return inherited | {"ANVILMQ_TEST_THOROUGH": "1", "BIN": programs}


def read_results(path: Path) -> dict[str, Result]:
    """Return the latest saved result of each part."""
    if not path.exists():
        return {}
    return msgspec.json.decode(path.read_bytes(), type=dict[str, Result])


def current_commit(checkout: Path) -> str:
    """Return the short ID of a checkout's commit, or UNCOMMITTED if its files differ from that."""
    try:
        if _git(checkout, "status", "--porcelain"):
            return UNCOMMITTED
        return _git(checkout, "rev-parse", "--short=8", "HEAD")
    except OSError, subprocess.CalledProcessError:
        return UNCOMMITTED  # A source archive has no history.


def _git(checkout: Path, *arguments: str) -> str:
    command = ["git", "-C", str(checkout), *arguments]
    return subprocess.check_output(command, stderr=subprocess.DEVNULL, text=True).strip()


def unfinished(parts: dict[str, Part], results: dict[str, Result], commit: str) -> list[str]:
    """Return the names of the parts that have not passed on a commit."""
    if commit == UNCOMMITTED:
        return list(parts)
    passed = {
        name
        for name, result in results.items()
        if result.commit == commit and not result.failed_commands
    }
    return [name for name in parts if name not in passed]


def run_parts(parts: dict[str, Part], checkout: Path, results_path: Path) -> bool:
    """Run every command, save each part's result, and return whether all passed."""
    has_passed = True
    remaining = list(parts)
    cluster = SharedCluster()
    try:
        for name, part in parts.items():
            result = _run_part(name, part, checkout, cluster)
            _save(results_path, name, result)
            remaining.remove(name)
            if result.failed_commands:
                has_passed = False
                cluster.delete()  # A failed test may have left it in any state.
    except KeyboardInterrupt:
        print(f'To run the remaining parts: make thorough PART="{" ".join(remaining)}"')
        return False
    finally:
        cluster.delete()
    return has_passed


def _run_part(name: str, part: Part, checkout: Path, cluster: SharedCluster) -> Result:
    commit = current_commit(checkout)
    start = time.monotonic()
    if part.shares_cluster:
        cluster.provide(name)
    else:
        cluster.delete()
    failed = [command for command in part.run if not _run_command(name, command)]
    if current_commit(checkout) != commit:
        commit = UNCOMMITTED  # The code changed while the part ran.
    return Result(commit, time.monotonic() - start, failed)


def _save(path: Path, name: str, result: Result) -> None:
    results = read_results(path) | {name: result}
    path.parent.mkdir(exist_ok=True)
    temporary = path.with_suffix(f".{os.getpid()}")
    temporary.write_bytes(msgspec.json.encode(results))
    temporary.replace(path)


def format_results(parts: dict[str, Part], results: dict[str, Result]) -> list[str]:
    """Return a table of each part's commit, time and outcome, with its failed commands."""
    lines = []
    total_s = 0.0
    for name, part in parts.items():
        result = results.get(name)
        if result is None:
            lines.append(f"{name:<20} not run")
            continue
        total_s += result.seconds
        outcome = "FAILED" if result.failed_commands else "passed"
        lines.append(f"{name:<20} {result.commit:<11} {result.seconds:6.0f} s  {outcome}")
        lines += [f"    {command}" for command in result.failed_commands]
        if result.failed_commands and part.needs:
            lines.append(f"    This part needs: {', '.join(part.needs)}.")
    return [*lines, f"{'total':<32} {total_s:6.0f} s"]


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
    parser.add_argument(
        "names", nargs="*", help="the parts to run; the default is those that have not passed"
    )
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
        names = options.names
        if not names:
            names = unfinished(parts, read_results(RESULTS), current_commit(ROOT))
            print(
                f"{len(names)} of {len(parts)} parts have not passed on this commit. "
                "All of them take several hours, and PART=NAME selects one."
            )
        has_passed = run_parts({name: parts[name] for name in names}, ROOT, RESULTS)
        print("", *format_results(parts, read_results(RESULTS)), sep="\n")
        if not has_passed:
            sys.exit(1)


if __name__ == "__main__":
    main()
