"""Finds the import path of a worker's app, and imports the app again in a child process."""

import importlib
import sys
import threading
from multiprocessing import spawn
from pathlib import Path
from types import ModuleType
from typing import Any, Final

from anvilmq._worker.isolation.messages import AppLocation

_LOADING: Final = threading.Event()


def locate(app: object, import_path: str | None) -> AppLocation:
    if _LOADING.is_set():
        raise RuntimeError(
            'importing the app starts a worker. Move that code under `if __name__ == "__main__":`.'
        )
    module, _, attribute = (import_path or _find_variable(app)).partition(":")
    preparation: dict[str, Any] = {"sys_argv": sys.argv, "dir": str(Path.cwd())}
    if module == "__main__":
        main = sys.modules[module]
        if main.__spec__ is not None and not main.__spec__.name.endswith("__main__"):
            preparation["init_main_from_name"] = main.__spec__.name
        else:
            preparation["init_main_from_path"] = main.__file__
    return AppLocation(module, attribute, preparation)


def load(location: AppLocation) -> Any:
    _LOADING.set()
    try:
        spawn.prepare(location.preparation)
        return getattr(importlib.import_module(location.module), location.attribute)
    finally:
        _LOADING.clear()


def _find_variable(app: object) -> str:
    for name, module in list(sys.modules.items()):
        # Skip subclasses of ModuleType, because reading their attributes could trigger a lazy
        # import.
        if type(module) is ModuleType and vars(module).get("__file__"):
            for attribute, value in list(vars(module).items()):
                if value is app:
                    return f"{name}:{attribute}"
    raise ValueError(
        "process isolation needs to import the app. Assign it to a module-level variable in a file."
    )
