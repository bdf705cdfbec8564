"""Finds and parses the repository's Python files."""

import ast
import tomllib
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[3]
_WHEEL: Final = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"][
    "targets"
]["wheel"]
PACKAGES: Final = tuple(Path(package).name for package in _WHEEL["packages"])
PACKAGE_DIRECTORIES: Final = tuple(str(Path(package).parent) for package in _WHEEL["packages"])
SOURCE_DIRECTORIES: Final = (*PACKAGE_DIRECTORIES, "tests", "tools", "bench", "examples")


def python_files(*directories: str) -> list[Path]:
    """List the Python files in the given directories, excluding generated code."""
    paths = (path for directory in directories for path in (ROOT / directory).rglob("*.py"))
    return sorted(path for path in paths if not path.name.endswith("_pb2.py"))


def parse(path: Path) -> ast.Module:
    return ast.parse(path.read_text(encoding="utf-8"), filename=str(path))


def relative(paths: list[Path]) -> list[str]:
    return [str(path.relative_to(ROOT)) for path in paths]
