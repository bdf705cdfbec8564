"""The local engine records the use of a workspace, and never replaces a volume whose files a step
needs.
"""

from unittest.mock import Mock

import docker
import pytest

from anvilmq import Anvil, Graph, testing
from anvilmq.admin import Admin
from anvilmq.outcomes import HandlerFailed
from anvilmq_common.workspaces import parse_use
from anvilmq_local.engine.workspaces import Workspaces
from anvilmq_local.runner import Workspace
from anvilmq_pods.workspace_records import Recording
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest

DAY_S = 86_400


class EmptyEngine:
    """A container engine that has no volumes."""

    def __init__(self):
        self.api = Mock()
        self.api.inspect_volume.side_effect = docker.errors.NotFound("no such volume")
        self.api.create_volume.side_effect = lambda name, labels: {
            "Mountpoint": f"/{name}",
            "Labels": labels,
        }

    async def call(self, function, *args, **options):
        return function(*args, **options)


async def provide_after_loop(*, items, pod_queue, waited_s):
    """Ask for a run's volume after retention has removed the items of its loop, and return the
    run's record.
    """
    app = Anvil()

    @app.job(queue="downloads", retain_completed="1s")
    async def download(job, region: str) -> None:
        pass

    graph = Graph()
    graph.signal("approve", depends_on=[graph.step("download", download, for_each=items)])
    async with testing.env(app) as env:
        flow = await app.add_flow(graph)
        await env.advance("1h")
        admin = Admin(app.client.transport())
        request = GetJobRequest(job_id=flow.id, view="JOB_VIEW_FULL")
        started_at_ms = (await admin.get_job(request)).job.created_at_ms + waited_s * 1_000
        recording = Recording([flow.id], "", {pod_queue: ["load"]})
        workspaces = Workspaces(EmptyEngine(), Mock(), admin, "store")
        await workspaces.provide(Workspace(flow.id, flow.id, DAY_S, recording, started_at_ms))
        return parse_use((await admin.get_job(request)).job.progress_json)


async def test_loop_of_pods_without_a_record_is_assumed_to_have_used_the_expired_volume():
    with pytest.raises(HandlerFailed, match="deleted with the files of step download"):
        await provide_after_loop(items=["eu"], pod_queue="downloads", waited_s=2 * DAY_S)


@pytest.mark.parametrize(
    ("items", "pod_queue", "waited_s"),
    [([], "downloads", 2 * DAY_S), (["eu"], "pods", 2 * DAY_S), (["eu"], "downloads", 3_600)],
    ids=["empty loop", "loop of other jobs", "too soon to expire"],
)
async def test_first_volume_is_created_and_recorded_on_its_run(items, pod_queue, waited_s):
    use = await provide_after_loop(items=items, pod_queue=pod_queue, waited_s=waited_s)
    assert use.keep_failed_s == DAY_S
    assert use.handlers == {pod_queue: ["load"]}
