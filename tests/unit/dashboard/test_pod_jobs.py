"""The page of a job that a pod handler ran."""

import json

import pytest

from anvilmq_pods.pod_progress import POD_KEY
from anvilmq_proto.v1.flow_service_pb2 import AddFlowRequest
from anvilmq_proto.v1.types_pb2 import Blocked
from anvilmq_proto.v1.worker_service_pb2 import ReportProgressRequest
from tests.support import graphs
from tests.support.dashboard_site import text_of
from tests.unit.dashboard.forms import settle


async def test_finished_job_names_its_pod_instead_of_showing_the_runners_progress(site):
    job_id = await site.add("batch")
    (job,) = await site.claim("batch")
    progress = json.dumps({POD_KEY: "dump-1-x7k2p", "logPositions": {}})
    await site.admin.report_progress(
        ReportProgressRequest(job_id=job_id, lease_token=job.lease_token, progress_json=progress)
    )
    await settle(site, job, "COMPLETE")
    text = text_of(await site.http.get(f"/jobs/{job_id}"))
    assert "Pod dump-1-x7k2p" in text
    assert "logPositions" not in text


@pytest.mark.parametrize("record", [{POD_KEY: "", "startedAtMs": 5}, {"anvilmq.io/workspace": "a"}])
async def test_runners_progress_without_a_pod_is_not_shown(site, record):
    job_id = await site.add("batch")
    (job,) = await site.claim("batch")
    await site.admin.report_progress(
        ReportProgressRequest(
            job_id=job_id, lease_token=job.lease_token, progress_json=json.dumps(record)
        )
    )
    assert "anvilmq.io/" not in text_of(await site.http.get(f"/jobs/{job_id}"))


async def test_blocked_job_shows_the_cause_as_text(site):
    job_id = await site.add("batch")
    (job,) = await site.claim("batch")
    blocked = Blocked(reason="PodNotStarting", message='secret "<b>" not found')
    await site.admin.report_progress(
        ReportProgressRequest(job_id=job_id, lease_token=job.lease_token, blocked=blocked)
    )
    response = await site.http.get(f"/jobs/{job_id}")
    assert 'PodNotStarting secret "<b>" not found' in text_of(response)


@pytest.mark.parametrize("kind", ["graph", "tree"])
async def test_flow_page_shows_what_blocks_a_step(site, kind):
    leaf = {"key": "load", "job": {"queue": "batch", "name": "load"}}
    tree = {"job": {"queue": "batch", "name": "report"}, "children": [leaf]}
    root = graphs.root(graphs.step("load", job={"queue": "batch"})) if kind == "graph" else tree
    flow_id = (await site.admin.add_flow(AddFlowRequest(root=root))).flow_id
    (job,) = await site.claim("batch")
    lease, blocked = (
        {"job_id": job.job_id, "lease_token": job.lease_token},
        Blocked(reason="JobRefused", message="<b>"),
    )
    await site.admin.report_progress(ReportProgressRequest(**lease, blocked=blocked))
    text = await site.read(f"/flows/{flow_id}")
    assert "Blocked" in text
    assert "JobRefused: <b>" in text
