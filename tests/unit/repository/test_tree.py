"""Layout checks. In particular, the operator/ directory must not shadow the standard library module."""

import ast
import operator
import sysconfig
from pathlib import Path
from typing import Final

from tests.unit.repository import tree

MAX_LINES: Final = 600


def test_top_level_source_directories_are_not_packages() -> None:
    offenders = [tree.ROOT / directory / "__init__.py" for directory in tree.PACKAGE_DIRECTORIES]
    assert tree.relative([path for path in offenders if path.exists()]) == []


def test_every_test_directory_is_a_package() -> None:
    top = tree.ROOT / "tests"
    directories = {
        directory for path in tree.python_files("tests") for directory in path.parents if directory.is_relative_to(top)
    }
    assert (
        tree.relative(sorted(directory for directory in directories if not (directory / "__init__.py").exists())) == []
    )


def test_no_test_directory_is_named_operator() -> None:
    assert tree.relative(sorted((tree.ROOT / "tests").rglob("operator"))) == []


def test_operator_is_the_standard_module() -> None:
    assert operator.__file__ is not None
    assert Path(operator.__file__).resolve().parent == Path(sysconfig.get_path("stdlib")).resolve()


def test_no_module_is_imported_under_a_second_name() -> None:
    second_names = {f"{directory}.anvilmq" for directory in tree.PACKAGE_DIRECTORIES}
    offenders = [
        path
        for path in tree.python_files(*tree.SOURCE_DIRECTORIES)
        if any(name.startswith(tuple(second_names)) for name in tree.imported_names(tree.parse(path)))
    ]
    assert tree.relative(offenders) == []


def test_every_module_has_a_docstring() -> None:
    files = tree.python_files(*tree.SOURCE_DIRECTORIES)
    assert tree.relative([path for path in files if not ast.get_docstring(tree.parse(path))]) == []


def test_long_files_justify_their_length() -> None:
    long_files = [
        path
        for path in tree.python_files(*tree.SOURCE_DIRECTORIES)
        if len(path.read_text(encoding="utf-8").splitlines()) > MAX_LINES
    ]
    silent = [path for path in long_files if "long because" not in (ast.get_docstring(tree.parse(path)) or "").lower()]
    assert tree.relative(silent) == []
