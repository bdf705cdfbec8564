"""Errors while creating the directory of a subPath."""

from unittest.mock import Mock

import pytest

from anvilmq.outcomes import HandlerFailed
from anvilmq_local.bundle import Bundle
from anvilmq_local.engine.archives import Files
from anvilmq_local.engine.volumes import PodVolumes
from anvilmq_local.engine.workspaces import Volume
from anvilmq_pods.notes import Notes


async def mount_sub_path(sub_path, pod_directory, host_volumes):
    """Mount a subPath of the volume `data`, with an engine that disconnects once the volumes
    exist.
    """
    mount = {"name": "data", "mountPath": "/data", "subPath": sub_path}
    container = {"name": "main", "volumeMounts": [mount]}
    pod = {"spec": {"containers": [container], "volumes": [{"name": "data", "emptyDir": {}}]}}
    files = Mock(Files)
    volumes = PodVolumes(pod, files, Volume("pod", str(pod_directory)), Mock(Notes))
    await volumes.prepare(Bundle(), None, host_volumes)
    files.file_type.side_effect = ConnectionResetError
    await volumes.mounts(container, {})


async def test_overlong_sub_path_in_a_host_volume_fails_the_attempt(tmp_path):
    name = "x" * 256
    with pytest.raises(HandlerFailed, match=f"'{name}' cannot be created .*File name too long"):
        await mount_sub_path(name, tmp_path, {"data": tmp_path})


async def test_sub_path_in_a_missing_host_volume_fails_the_attempt(tmp_path):
    missing = tmp_path / "missing"
    with pytest.raises(HandlerFailed) as raised:
        await mount_sub_path("reports", tmp_path, {"data": missing})
    assert str(raised.value) == (
        "container main cannot mount its subPath, because 'reports' cannot be created "
        f"in {missing} (No such file or directory)"
    )


async def test_lost_engine_connection_is_not_blamed_on_the_sub_path(tmp_path):
    with pytest.raises(ConnectionResetError):
        await mount_sub_path("reports", tmp_path, {})
