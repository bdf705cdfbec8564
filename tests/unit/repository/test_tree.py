"""Layout checks. In particular, operator/ must not shadow the standard library module."""

import ast
import operator
import re
import sysconfig
from pathlib import Path

from tests.unit.repository import tree


def test_top_level_source_directories_are_not_packages() -> None:
    offenders = [tree.ROOT / directory / "__init__.py" for directory in tree.PACKAGE_DIRECTORIES]
    assert tree.relative([path for path in offenders if path.exists()]) == []


def test_every_test_directory_is_a_package() -> None:
    top = tree.ROOT / "tests"
    directories = {
        directory
        for path in tree.python_files("tests")
        for directory in path.parents
        if directory.is_relative_to(top)
    }
    assert (
        tree.relative(
            sorted(
                directory for directory in directories if not (directory / "__init__.py").exists()
            )
        )
        == []
    )


def test_no_test_directory_is_named_operator() -> None:
    assert tree.relative(sorted((tree.ROOT / "tests").rglob("operator"))) == []


def test_operator_is_the_standard_module() -> None:
    assert operator.__file__ is not None
    assert Path(operator.__file__).resolve().parent == Path(sysconfig.get_path("stdlib")).resolve()


def test_no_module_is_imported_under_a_second_name() -> None:
    second_name = re.compile(
        rf"(from|import) ({'|'.join(tree.PACKAGE_DIRECTORIES)})(\.| import [(\s]*)anvilmq"
    )
    files = tree.python_files(*tree.SOURCE_DIRECTORIES)
    assert (
        tree.relative(
            [path for path in files if second_name.search(path.read_text(encoding="utf-8"))]
        )
        == []
    )


def test_every_module_has_a_docstring() -> None:
    files = [
        path
        for path in tree.python_files(*tree.SOURCE_DIRECTORIES)
        if not path.read_bytes().startswith(b'"""')
    ]
    assert tree.relative([path for path in files if not ast.get_docstring(tree.parse(path))]) == []


def test_tests_do_not_import_each_other() -> None:
    files = tree.python_files("tests")
    modules = "|".join(path.stem for path in files if path.name.startswith("test_"))
    test_import = re.compile(rf"^\s*(from|import) tests\b.*\b({modules})\b", re.MULTILINE)
    offenders = [path for path in files if test_import.search(path.read_text(encoding="utf-8"))]
    assert tree.relative(offenders) == [], "remedy: move the shared code to a support module"
