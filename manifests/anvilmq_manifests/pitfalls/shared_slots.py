"""Warns of a nested template that can never start (rule 9.14).

That happens if it needs the same concurrency slot that the outer template is holding.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

from anvilmq_manifests.specs import PARAMETER
from anvilmq_manifests.workspaces import Outline

_MAX_VISITS: Final = 1_000


def warnings(outer: Outline, templates: Mapping[str, Outline]) -> list[str]:
    """Warn of each nested template, at any depth, that needs the slot of the outer run.

    Two templates use the same slot if both their `concurrency.name` and their `concurrency.key` are
    equal.
    """
    if not outer.slot_name:
        return []
    with_same_slot_name = _nested_keys(outer, templates)
    names = {name for name, key in with_same_slot_name if key == outer.slot_key}
    return [
        f"concurrency.name: the nested template {name} needs the slot that this template's run holds, so its step always "
        "fails; remove concurrency from one of the two templates, or give them different names"
        for name in sorted(names)
    ]


def _nested_keys(outer: Outline, templates: Mapping[str, Outline]) -> Iterator[tuple[str, str]]:
    """Yield the name and key of each nested template with the outer one's `concurrency.name`.

    Each `concurrency.key` is rewritten in terms of the outer template's parameters, so that it can
    be compared with the outer key. For example, if `outer` passes `db: $(params.env)`, the nested
    key `$(params.db)` becomes `$(params.env)`.
    """
    pending = list(outer.calls)  # Each call is the name of a nested template and its arguments.
    # The loop is bounded because invalid templates can run each other in a cycle.
    for _ in range(_MAX_VISITS):
        if not pending:
            return
        name, arguments = pending.pop()
        if name not in templates:
            continue
        inner = templates[name]
        if inner.slot_name == outer.slot_name:
            yield name, _with_arguments(inner.slot_key, arguments)
        for called, passed in inner.calls:
            pending.append(
                (called, {key: _with_arguments(value, arguments) for key, value in passed.items()})
            )


def _with_arguments(text: Any, arguments: Mapping[str, Any]) -> str:
    """Replace each `$(params.NAME)` in a text with the argument of that name.

    A parameter without an argument becomes a NUL character, so that the result equals no real
    concurrency key.
    """
    return PARAMETER.sub(lambda match: str(arguments.get(match[1], "\0")), str(text))
