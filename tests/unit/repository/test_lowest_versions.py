"""Rules that keep the source working with the lowest supported version of each dependency."""

import ast

from tests.unit.repository import tree


def test_handlers_of_decoding_errors_do_not_rely_on_value_error() -> None:
    """In the oldest supported version of msgspec, DecodeError is not a ValueError."""
    places = []
    for path in tree.python_files(*tree.PACKAGE_DIRECTORIES):
        if "msgspec.json.decode" not in path.read_text(encoding="utf-8"):
            continue
        for node in ast.walk(tree.parse(path)):
            if isinstance(node, (ast.Try, ast.With)):
                caught = (
                    [one.type for one in node.handlers if one.type]
                    if isinstance(node, ast.Try)
                    else node.items
                )
                names, body = (" ".join(map(ast.unparse, part)) for part in (caught, node.body))
                if (
                    "msgspec.json.decode" in body
                    and "ValueError" in names
                    and "msgspec." not in names
                ):
                    places.append(f"{path.relative_to(tree.ROOT)}:{node.lineno}")
    assert places == []


def names_defined_by(statement):
    if isinstance(statement, ast.ClassDef):
        return {statement.name}
    if isinstance(statement, ast.TypeAlias):
        return {statement.name.id}
    if isinstance(statement, ast.Assign):
        return {target.id for target in statement.targets if isinstance(target, ast.Name)}
    return set()


def has_field_with_forward_reference(module):
    """Check the classes that may be Structs, which are those with a base outside `typing`."""
    later_names = set()
    for statement in reversed(module.body):
        later_names |= names_defined_by(statement)
        bases = {ast.unparse(base) for base in getattr(statement, "bases", ())}
        if bases - {"NamedTuple", "Protocol", "TypedDict"}:
            fields = [field for field in statement.body if isinstance(field, ast.AnnAssign)]
            nodes = [node for field in fields for node in ast.walk(field.annotation)]
            if later_names & {node.id for node in nodes if isinstance(node, ast.Name)}:
                return True
    return False


def test_structs_with_forward_references_have_string_annotations():
    # Before version 0.22, msgspec evaluates a Struct's annotations when the class is defined.
    offenders = [
        path
        for path in tree.python_files(*tree.PACKAGE_DIRECTORIES, "tests/support")
        if "from __future__ import annotations" not in path.read_text(encoding="utf-8")
        and has_field_with_forward_reference(tree.parse(path))
    ]
    assert tree.relative(offenders) == [], "remedy: add `from __future__ import annotations`"
