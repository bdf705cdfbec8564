"""The HTTP guide's curl command starts the pipeline `count.yaml`. tests/e2e/release also runs the
pods.
"""

import asyncio

from anvilmq_manifests import convert, specs
from anvilmq_manifests.definitions import compact_json
from anvilmq_operator import model
from anvilmq_proto.v1.flow_service_pb2 import GetFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import UpsertFlowTemplateRequest
from anvilmq_proto.v1.types_pb2 import JOB_STATE_WAITING
from tests.e2e.docs import readme
from tests.support.dashboard_site import running_site


async def test_curl_starts_a_run_with_a_token_that_can_only_produce(tmp_path):
    manifest = readme.template()
    spec = model.parse(manifest["spec"], specs.TemplateSpec)
    template = convert.template(manifest["metadata"]["name"], spec, compact_json)
    async with running_site() as site:
        await site.admin.upsert_flow_template(UpsertFlowTemplateRequest(template=template))
        run_id = await asyncio.to_thread(
            readme.start_run, tmp_path, str(site.http.base_url), "producer-token"
        )
        run = await site.admin.get_flow(GetFlowRequest(job_id=run_id, include_source=True))
    is_ready = {
        step.job.node_key: step.job.state == JOB_STATE_WAITING for step in run.root.children
    }
    assert (run.template, is_ready) == ("count", {"write": True, "check": False})
