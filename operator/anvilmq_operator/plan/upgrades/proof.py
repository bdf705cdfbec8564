"""The rule for what the turn of a Broker or a runner proves.

A turn proves only the changes that reach its pod. A workload that sets its own node selector shows
nothing about the default one, even if it gets a new image in the same turn. Each change is
therefore proven separately, and is identified by a *mark* of the form FIELD=VALUE.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgspec

from anvilmq_pods import parts

Values = Mapping[str, Any]
"""The operator's settings by path, such as "podTemplate.nodeSelector". An unset one is None."""


def marks(values: Values, paths: Iterable[str]) -> frozenset[str]:
    """Return a string for each path, which identifies the field and its value."""
    plain = msgspec.to_builtins(dict(values))
    return frozenset(f"{path}={parts.fingerprint([plain[path]])}" for path in paths)


def reaching_pod(previous: Values, render: Callable[[Values], object]) -> Values:
    """Return the `previous` values whose replacement would change a pod.

    `render` renders the pod from the latest settings, with the given values in their place.
    """
    running = render(previous)
    result = previous
    for path in previous:
        others = {name: value for name, value in result.items() if name != path}
        if render(others) == running:
            result = others
    return result
