"""Runs the Argo CD health checks in Lua 5.1."""

from pathlib import Path
from typing import Any, Final

from lupa import lua51

DIRECTORY: Final = (
    Path(__file__).resolve().parents[3]
    / "deploy"
    / "argocd"
    / "resource_customizations"
    / "anvilmq.io"
)


def health(kind: str, resource: dict[str, Any]) -> dict[str, str]:
    """Run the health check as Argo CD does, with the resource in `obj` and no system libraries."""
    lua = lua51.LuaRuntime(register_eval=False, register_builtins=False)
    lua.globals()["obj"] = lua.table_from(resource, recursive=True)
    for name in ("os", "io", "require", "package", "debug"):
        lua.globals()[name] = None
    return dict(lua.execute((DIRECTORY / kind / "health.lua").read_text()))
