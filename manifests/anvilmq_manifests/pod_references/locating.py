"""Finds the references in a pod template or an HTTP request."""

import re
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final, NamedTuple

from anvilmq_common import references as grammar
from anvilmq_manifests import allowed_names

_ROOTS: Final = "|".join(
    re.escape(root) + ("" if grammar.parse_if_valid(root) else r"(?=\.)")
    for root in (*grammar.ROOTS, "params", "run")
)
REFERENCE: Final = re.compile(rf"\$\$|\$\(((?:data|{_ROOTS})(?:\.[^.()$]+)*)\)")
"""Matches a reference. It also consumes $$, which is how Kubernetes escapes one."""
TAGGED_IMAGE: Final = re.compile(r"((?:[^$@]*/)?[^$/:@]+)([:@][^/]*)")
"""Splits an image into a fixed repository, and its tag or digest."""


class PodString(NamedTuple):
    """A string in a pod that contains `$(`.

    Attributes:
        holder: The object or list that contains it.
        container: The container that it belongs to, or an empty dictionary.
        field: Its path for messages, in which a list item is identified by its name if it has one.
        lists: The names of the lists in the template's `allowedNames`.
    """

    path: tuple[str | int, ...]
    holder: Any
    container: Mapping[str, Any]
    field: str
    lists: Collection[str] = ()

    @property
    def text(self) -> str:
        return str(self.holder[self.path[-1]])

    @property
    def kind(self) -> str:
        """The kind of value, or an empty string if references do not work here."""
        if (
            self.lists
            and (name := allowed_names.list_for(self.path)) in self.lists
            and self.references
        ):
            return "image" if name == "images" and TAGGED_IMAGE.fullmatch(self.text) else "name"
        match self.path[3:] if self.container else ():
            case ("env", int(), "value"):
                return "variable"
            case ("image",):
                return "image"
            case ("resources", "requests" | "limits", str()):
                return "quantity"
            case ("env", int(), "valueFrom", "secretKeyRef" | "configMapKeyRef", "key"):
                return "key"
        return ""

    @property
    def references(self) -> list[str]:
        """The string's references, except those that name one of the container's variables.

        Kubernetes replaces those itself.
        """
        variables = self.variables
        matches = REFERENCE.finditer(self.text)
        return [match[0] for match in matches if match[1] and match[1] not in variables]

    @property
    def variables(self) -> list[object]:
        """The names in the `env` of the string's container."""
        env = self.container.get("env")
        if not isinstance(env, list):
            return []
        return [item.get("name") for item in env if isinstance(item, dict)]

    @property
    def flow_references(self) -> list[str]:
        """The references that need a value from the flow, if references work here."""
        return [text for text in self.references if self.kind and not is_data(text)]


def strings_in(
    handler: Any, lists: Collection[str] = (), *, containing: str = "$("
) -> Iterator[PodString]:
    """Yield the strings that may have a reference in a pod template or an HTTP request, in order.

    Args:
        handler: The pod template or request, which need not be valid.
        lists: The names of the lists in the template's `allowedNames`, which each result records.
        containing: The text that a string must contain.
    """
    # Each value is paired with a PodString that records its location.
    root = PodString(path=(), holder=None, container={}, field="")
    stack: list[tuple[Any, PodString]] = [(handler, root)]
    while stack:
        value, location = stack.pop()
        if isinstance(value, str) and containing in value:
            yield location._replace(lists=lists)
        elif isinstance(value, dict):
            container = value if _is_container_path(location.path) else location.container
            for key, item in reversed(value.items()):
                if isinstance(item, str) and containing not in item:
                    continue  # Most strings end here, and recording their locations is slow.
                path = (*location.path, key)
                field = f"{location.field}.{key}"
                child = PodString(path, holder=value, container=container, field=field)
                stack.append((item, child))
        elif isinstance(value, list):
            for index, item in reversed(list(enumerate(value))):
                if isinstance(item, str) and containing not in item:
                    continue
                label = item.get("name", index) if isinstance(item, dict) else index
                path = (*location.path, index)
                field = f"{location.field}[{label}]"
                child = PodString(path, holder=value, container=location.container, field=field)
                stack.append((item, child))


def _is_container_path(path: tuple[str | int, ...]) -> bool:
    """Return whether a path in a pod is that of a container, such as ("spec", "containers", 0)."""
    return len(path) == 3 and path[:2] in (("spec", "containers"), ("spec", "initContainers"))


def is_data(reference: str) -> bool:
    """Return whether a reference is to the payload, which the pod of any job can use."""
    return reference.startswith(("$(data)", "$(data."))
