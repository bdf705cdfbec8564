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
