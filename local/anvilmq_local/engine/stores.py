"""Finds and removes the workspaces that a broker's database has kept beyond one command."""

import docker

from anvilmq_local.engine.connection import Engine
from anvilmq_local.engine.ownership import remove_volume
from anvilmq_local.engine.workspaces import STORE_LABEL


async def list_volumes(engine: Engine, store_id: str) -> list[str]:
    """Return the names of a database's workspace volumes."""
    listing = await engine.call(engine.api.volumes, filters={"label": f"{STORE_LABEL}={store_id}"})
    return [volume["Name"] for volume in listing["Volumes"] or ()]


async def remove_volumes(engine: Engine, store_id: str) -> bool:
    """Remove a database's workspace volumes. Return false if a container still uses one."""
    try:
        for name in await list_volumes(engine, store_id):
            await remove_volume(engine, name)
    except docker.errors.APIError:
        return False
    return True
