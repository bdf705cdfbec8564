"""Keeps the imports that AnvilMQ needs for their side effects working with PYTHON_LAZY_IMPORTS=all.

A generated protobuf module, including those of Google's libraries, imports its dependencies only to
register their descriptors. Some of AnvilMQ's own imports connect signals, or must precede a fork.
"""

import functools
import sys
from collections.abc import Callable

_Names = tuple[str, ...] | None
_Filter = Callable[[str | None, str, _Names], bool]


@functools.cache
def exempt_anvilmq() -> None:
    """Make the imports in AnvilMQ and in protobuf modules eager. Other modules are not affected."""
    if sys.version_info >= (3, 15) and sys.get_lazy_imports() == "all":
        sys.set_lazy_imports_filter(functools.partial(_may_be_lazy, sys.get_lazy_imports_filter()))


def _may_be_lazy(
    application_filter: _Filter | None, importer: str | None, imported: str, names: _Names
) -> bool:
    if importer and (importer.startswith("anvilmq") or importer.endswith("_pb2")):
        return False
    return application_filter is None or application_filter(importer, imported, names)
