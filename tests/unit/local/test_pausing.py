"""A subPath is not mounted beside a container that the engine cannot pause."""

from types import SimpleNamespace

import pytest
from docker.errors import APIError

from anvilmq.outcomes import HandlerFailed
from anvilmq_local.engine import connection, containers


async def test_engine_that_cannot_pause_refuses_the_mount():
    def refuse(_container_id):
        raise APIError("500", explanation="rootless containers need cgroup v2")

    api = SimpleNamespace(
        pause=refuse, unpause=refuse, inspect_container=lambda _: {"State": {"Running": True}}
    )
    engine = connection.Engine(api, "unix:///unused", {"Version": "4"}, is_own_service=False)
    sidecar = containers.Container(engine, "sidecar", ["/scratch"])
    with pytest.raises(
        HandlerFailed, match=r"cannot be mounted safely .*cgroup v2.*readOnly in any sidecar"
    ):
        async with containers.paused(engine, [sidecar]):
            pytest.fail("the mount was made")
