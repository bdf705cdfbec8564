"""Generate the Python modules and type stubs for the gRPC API.

With --check, list the outdated files and exit with status 1 if there are any. The generator is
pinned in requirements.lock and is deterministic, so files are compared byte for byte.

protoc adds a check that rejects every runtime older than itself. This script removes it and the
version comment, because applications must be free to choose their protobuf version. The remaining
code uses only calls that protobuf 6.31 has, and `make e2e-lowest` runs it on that version.
"""

import argparse
import re
import sys
import tempfile
from importlib import resources
from pathlib import Path

from grpc_tools import protoc

ROOT = Path(__file__).resolve().parent.parent
SOURCE = ROOT / "proto"
PACKAGE = Path("anvilmq_proto", "v1")
VERSION_CHECK = re.compile(
    r"^# Protobuf Python Version: .*\n|"
    r"^from google\.protobuf import runtime_version .*\n|^_runtime_version\.\w+\(\n(?: .*\n)+\)\n",
    re.MULTILINE,
)


def generate(target: Path) -> None:
    """Run protoc on every .proto file and write the output under `target`."""
    protos = sorted(str(path) for path in (SOURCE / PACKAGE).glob("*.proto"))
    builtin = resources.files("grpc_tools") / "_proto"
    status = protoc.main(
        [
            "protoc",
            f"-I{SOURCE}",
            f"-I{builtin}",
            f"--python_out={target}",
            f"--pyi_out={target}",
            *protos,
        ]
    )
    if status != 0:
        raise SystemExit(status)
    for module in (target / PACKAGE).glob("*_pb2.py"):
        module.write_text(VERSION_CHECK.sub("", module.read_text()))


def generated(root: Path) -> dict[str, bytes]:
    """Return the contents of the generated files under `root`, keyed by file name."""
    directory = root / PACKAGE
    return {path.name: path.read_bytes() for path in directory.glob("*_pb2*.py*") if path.is_file()}


def write() -> None:
    """Update the generated files and delete those whose .proto file no longer exists."""
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        expected = generated(Path(scratch))
    directory = SOURCE / PACKAGE
    for name in generated(SOURCE).keys() - expected.keys():
        (directory / name).unlink()
    for name, content in expected.items():
        (directory / name).write_bytes(content)


def differing() -> list[str]:
    """Return the names of generated files that are missing, outdated or obsolete."""
    with tempfile.TemporaryDirectory() as scratch:
        generate(Path(scratch))
        expected = generated(Path(scratch))
    committed = generated(SOURCE)
    names = expected.keys() | committed.keys()
    return sorted(name for name in names if expected.get(name) != committed.get(name))


def main() -> int:
    """Write or check the generated files, and return the exit status."""
    parser = argparse.ArgumentParser(description="Generate the Python code for the gRPC API.")
    parser.add_argument(
        "--check", action="store_true", help="exit with status 1 if any file is out of date"
    )
    if not parser.parse_args().check:
        write()
        return 0
    stale = differing()
    for name in stale:
        print(
            f"{Path('proto') / PACKAGE / name} is out of date; run: make generate", file=sys.stderr
        )
    return 1 if stale else 0


if __name__ == "__main__":
    sys.exit(main())
