"""Lists the strings in a manifest."""

from collections.abc import Iterator
from typing import Any, Final

_NUMBERED_LISTS: Final = ("steps", "finally", "nodes", "params")
"""The top-level lists of a spec whose items are identified by position, as in errors."""


def with_fields(value: Any, field: str = "") -> Iterator[tuple[str, str]]:
    """Yield the path and the text of each string inside a value, in document order.

    `field` is the path of the value itself. A path looks like
    `steps[0].job.pod.spec.containers[main].image`.
    """
    stack = [(field, value)]
    while stack:
        field, value = stack.pop()
        if isinstance(value, str):
            yield field, value
        elif isinstance(value, dict):
            prefix = f"{field}." if field else ""
            stack += [(f"{prefix}{key}", item) for key, item in reversed(value.items())]
        elif isinstance(value, list | tuple):
            items = [
                (f"{field}[{_label(field, index, item)}]", item) for index, item in enumerate(value)
            ]
            stack += reversed(items)


def _label(field: str, index: int, item: Any) -> object:
    """Return the name or index that identifies a list item in a path, as in `containers[main]`.

    `field` is the path of the list.
    """
    if field in _NUMBERED_LISTS:
        # Errors identify the items of these lists by position, even if they have names.
        return index
    if isinstance(item, dict):
        return item.get("name", index)
    return index
