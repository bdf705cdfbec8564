"""Fills a broker with the jobs of an imaginary shop, for the dashboard's tests, screenshots and
benchmark.
"""

import json
from typing import Any

import msgspec

from anvilmq.admin import Admin
from anvilmq_common.workspaces import WorkspaceUse
from anvilmq_proto.v1 import flow_service_pb2 as flow_api
from anvilmq_proto.v1 import flow_template_service_pb2 as template_api
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import queue_service_pb2 as queue_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from anvilmq_proto.v1 import types_pb2 as types
from anvilmq_proto.v1 import worker_service_pb2 as worker_api
from tests.support import graphs

_STACK = """Traceback (most recent call last):
  File "/app/shop/jobs.py", line 48, in {name}
    return await client.submit(order, timeout=10)
  File "/app/shop/clients.py", line 112, in submit
    response.raise_for_status()
{error}"""


def spec(queue: str, name: str = "task", **fields: Any) -> types.JobSpec:
    payload = json.dumps(
        {"order": 48213, "total": "129.90", "currency": "EUR", "items": ["anvil", "tongs"]}
    )
    defaults: dict[str, Any] = {
        "data": payload.encode(),
        "policy": types.JobPolicy(lease_ms=3_600_000),
    }
    return types.JobSpec(queue=queue, name=name, **(defaults | fields))


class Shop:
    """Acts as a producer and a worker through the public API."""

    def __init__(self, admin: Admin) -> None:
        self.admin = admin

    async def add(self, queue: str, name: str = "task", count: int = 1, **fields: Any) -> str:
        """Add identical jobs, and return the ID of the last one."""
        job = spec(queue, name, **fields)
        for first in range(0, count, 1_000):
            response = await self.admin.add_job_bulk(
                job_api.AddJobBulkRequest(jobs=[job] * min(1_000, count - first))
            )
        return response.job_ids[-1]

    async def claim(self, queue: str, count: int = 1, **identity: Any) -> list[worker_api.Delivery]:
        defaults: dict[str, Any] = {
            "worker_id": f"{queue}-7d9c5-x2k4q",
            "node": "node-2",
            "sdk": "python",
            "sdk_version": "0.1.0",
        }
        worker = worker_api.WorkerIdentity(**(defaults | identity))
        request = worker_api.ClaimJobsRequest(worker=worker, queues=[queue], max_jobs=count)
        return list((await self.admin.claim_jobs(request)).deliveries)

    async def work(
        self,
        queue: str,
        count: int = 1,
        error: str = "",
        result: bytes = b'{"ok":true}',
        retry_after_ms: int | None = None,
    ) -> None:
        """Complete the next jobs, or fail them with an error such as "Timeout: no response", by
        default permanently.
        """
        for first in range(0, count, 100):
            settlements = []
            for job in await self.claim(queue, min(100, count - first)):
                outcome = (
                    await self._fail(job, error, retry_after_ms)
                    if error
                    else {"outcome": worker_api.SETTLE_OUTCOME_COMPLETE, "result": result}
                )
                settlements.append(
                    worker_api.Settlement(job_id=job.job_id, lease_token=job.lease_token, **outcome)
                )
            assert not (
                await self.admin.settle_jobs(worker_api.SettleJobsRequest(settlements=settlements))
            ).errors

    async def record_workspace(self, run_id: str, keep_failed_s: int, scope: str = "") -> None:
        """Record on a run that it has a workspace, as a pod runner does."""
        use = msgspec.json.encode(WorkspaceUse("volume", scope, keep_failed_s)).decode()
        await self.admin.report_progress(
            worker_api.ReportProgressRequest(job_id=run_id, progress_json=use, without_lease=True)
        )

    async def _fail(
        self, job: worker_api.Delivery, error: str, retry_after_ms: int | None
    ) -> dict[str, Any]:
        lease: dict[str, Any] = {"job_id": job.job_id, "lease_token": job.lease_token}
        lines = [
            types.JobLogLine(at_ms=job.created_at_ms, level="info", line="Loaded order 48213"),
            types.JobLogLine(at_ms=job.created_at_ms, level="error", line=error),
        ]
        await self.admin.append_job_logs(worker_api.AppendJobLogsRequest(lines=lines, **lease))
        await self.admin.report_progress(
            worker_api.ReportProgressRequest(progress_json="60", **lease)
        )
        kind, _, message = error.partition(": ")
        failure = types.JobError(
            type=kind, message=message, stack=_STACK.format(name=job.name, error=error)
        )
        retry = (
            {"non_retryable": True}
            if retry_after_ms is None
            else {"retry_after_ms": retry_after_ms}
        )
        return {"outcome": worker_api.SETTLE_OUTCOME_FAIL, "error": failure, **retry}

    async def add_failed(
        self, queue: str, name: str = "task", error: str = "Timeout: no response", **fields: Any
    ) -> str:
        job_id = await self.add(queue, name, **fields)
        await self.work(queue, error=error)
        return job_id

    async def halt_group(
        self, queue: str, group: str, error: str = "CardDeclined: insufficient funds"
    ) -> str:
        """Create a group in which a failed job blocks two others, and return the ID of the failed
        job.
        """
        config = queue_api.QueueConfig(on_group_failure=queue_api.GROUP_FAILURE_POLICY_HALT)
        await self.admin.update_queue(queue_api.UpdateQueueRequest(queue=queue, config=config))
        job_id = await self.add_failed(
            queue, "charge", error, group_id=group, labels={"region": "eu"}
        )
        await self.add(queue, "invoice", 2, group_id=group)
        return job_id

    async def schedule(
        self, name: str, queue: str, cron: str = "0 2 1 1 *", *, owned: bool = False, **fields: Any
    ) -> None:
        schedule = scheduler_api.Schedule(cron=cron, time_zone="Europe/Berlin")
        owner = (
            types.Owner(kind="JobScheduler", namespace="shop", name=name, uid=name, generation=1)
            if owned
            else None
        )
        definition = scheduler_api.SchedulerSpec(schedule=schedule, job=spec(queue, name), **fields)
        scheduler = scheduler_api.Scheduler(name=name, spec=definition, owner=owner)
        await self.admin.upsert_scheduler(scheduler_api.UpsertSchedulerRequest(scheduler=scheduler))

    async def add_failed_flow(self, branches: int, leaves: int, queue: str = "imports") -> str:
        """Add a flow with three levels, complete about half of it, and fail one leaf along with its
        ancestors.
        """
        root = types.FlowNode(job=spec(queue, "publish_catalog"))
        policy = types.CHILD_FAILURE_POLICY_FAIL_PARENT
        for branch in range(branches):
            parent = root.children.add(
                job=spec(queue, "merge", priority=1), key=f"supplier-{branch}", on_failure=policy
            )
            for leaf in range(leaves):
                parent.children.add(job=spec(queue, "parse"), key=f"page-{leaf}", on_failure=policy)
        flow_id = (await self.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
        await self.work(queue, branches * leaves // 2)
        await self.work(queue, error="ValueError: row 17 has no price")
        return flow_id

    async def add_graph(self, queue: str = "sales") -> str:
        """Add a graph in which one step is skipped, an optional one fails, and another waits for
        its approval.
        """
        job = {"queue": queue}
        root = graphs.root(
            graphs.step("list", job=job),
            graphs.step("convert", "list", for_each=[1, 2, 3], job=job),
            graphs.step("preview", "list", optional=True, job={"queue": f"{queue}-previews"}),
            graphs.step("repair", "convert", run_if="failed", job=job),
            graphs.step("approve", "convert", signal=86_400_000),
            graphs.step("publish", "list", "repair", "approve", job=job),
            name="nightly-sales",
        )
        flow_id = (await self.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
        await self.work(queue)
        await self.work(queue, 3)
        await self.work(f"{queue}-previews", error="OSError: the font is missing")
        return flow_id

    async def add_rollout(self) -> str:
        """Add a graph with a deadline and clean-up, whose loop over a template has one item that
        awaits approval.
        """
        job = {"queue": "deploys"}
        region = graphs.root(
            graphs.step("plan", job=job),
            graphs.step("approve", "plan", signal=3_600_000),
            graphs.step(
                "apply", "approve", data={"region": "$(params.region)", "version": "1.4.2"}, job=job
            ),
        )
        template = template_api.FlowTemplate(
            name="region", root=region, parameters=[{"name": "region"}]
        )
        await self.admin.upsert_flow_template(
            template_api.UpsertFlowTemplateRequest(template=template)
        )
        root = graphs.root(
            graphs.step("staging", template="region", data={"region": "staging"}),
            graphs.step(
                "regions",
                "staging",
                template="region",
                data={"region": "$(item)"},
                for_each=["eu-west", "us-east"],
                parallelism=1,
            ),
            graphs.step("announce", "regions", job=job),
            finally_steps=[graphs.step("unlock", data="$(flow.state)", job=job)],
            name="rollout",
            labels={"team": "web"},
            timeout_ms=7_200_000,
        )
        flow_id = (await self.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
        await self.work("deploys")
        await self.admin.decide_approval(
            flow_api.DecideApprovalRequest(job_id=flow_id, step="staging.approve", approve_json="")
        )
        await self.work("deploys")
        await self.work("deploys", result=b'{"create": 2, "update": 5, "delete": ["old-cache"]}')
        return flow_id

    async def add_failed_loop(self, items: int = 200) -> str:
        """Add a graph whose loop has four failed items."""
        job, paths = {"queue": "photos"}, [f"albums/2030/{index:04}.jpg" for index in range(items)]
        root = graphs.root(
            graphs.step("resize", for_each=paths, job=job),
            graphs.step("publish", "resize", job=job),
            name="album",
        )
        flow_id = (await self.admin.add_flow(flow_api.AddFlowRequest(root=root))).flow_id
        await self.work("photos", 2)
        await self.work("photos", 4, "OSError: the image is truncated")
        await self.work("photos", items - 6)
        return flow_id

    async def store_template(
        self, name: str, root: Any, **fields: Any
    ) -> template_api.FlowTemplate:
        request = template_api.UpsertFlowTemplateRequest(
            template={"name": name, "root": root, **fields}
        )
        return (await self.admin.upsert_flow_template(request)).template

    async def run_template(self, name: str, **parameters: Any) -> str:
        request = template_api.RunFlowTemplateRequest(
            template=name, parameters_json=json.dumps(parameters)
        )
        return (await self.admin.run_flow_template(request)).flow_id

    async def add_report_template(self) -> None:
        """Store a template that has a parameter of each type."""
        parameters: list[dict[str, Any]] = [
            {"name": "day", "description": "The day to report on."},
            {"name": "region", "default_json": '"eu"', "enum_json": ['"eu"', '"us"']},
            {"name": "shards", "type": "PARAMETER_TYPE_INTEGER", "default_json": "4"},
            {"name": "sample", "type": "PARAMETER_TYPE_NUMBER", "default_json": "0.1"},
            {"name": "draft", "type": "PARAMETER_TYPE_BOOLEAN", "default_json": "false"},
            {"name": "labels", "type": "PARAMETER_TYPE_OBJECT", "default_json": "{}"},
            {"name": "stores", "type": "PARAMETER_TYPE_ARRAY", "default_json": "[]"},
        ]
        job = {"queue": "reports"}
        root = graphs.root(
            graphs.step(
                "extract",
                data=[f"$(params.{parameter['name']})" for parameter in parameters],
                job=job,
            ),
            graphs.step("validate", data="$(steps.extract.result)", job=job),
            graphs.step("publish", "validate", job=job),
            graphs.step("archive", "validate", job=job),
        )
        await self.store_template(
            "sales-report", root, parameters=parameters, description="Publishes a day's sales."
        )

    async def populate(self) -> dict[str, str]:
        """Create one problem of each kind. Return the paths of the dashboard's pages by name."""
        large_flow = await self.add_failed_flow(9, 110)
        small_flow = await self.add_failed_flow(3, 2, "catalog")
        await self.claim("imports", 16)
        failed = await self.halt_group("billing", "customer-1042")
        for number in (1007, 1013, 1088):
            await self.add("billing", "charge", 3, group_id=f"customer-{number}")
        await self.claim("billing", 2)
        waiting = await self.add("thumbnails", "resize", 60)
        await self.add("mail", "send_reminder", 37, delay_ms=7_200_000)
        await self.add("webhooks", "deliver", 24)
        await self.work(
            "webhooks",
            24,
            "ConnectionError: 10.2.0.7 refused the connection",
            retry_after_ms=3_600_000,
        )
        await self.schedule("nightly-report", "mail", "30 2 * * 1-5", owned=True)
        await self.add_report_template()
        await self.run_template("sales-report", day="2030-01-31")
        await self.work("reports")
        await self.work("reports", error="ValueError: the totals differ")
        return {
            "overview": "/",
            "queues": "/queues",
            "queue": "/queue?name=billing",
            "jobs": "/jobs",
            "failed-jobs": "/jobs?state=failed",
            "failed-job": f"/jobs/{failed}",
            "waiting-job": f"/jobs/{waiting}",
            "errors": "/errors",
            "retrying-jobs": "/jobs?retrying=1",
            "flows": "/flows",
            "graph": f"/flows/{await self.add_graph()}",
            "nested-graph": f"/flows/{await self.add_rollout()}",
            "failed-loop": f"/flows/{await self.add_failed_loop()}",
            "templates": "/templates",
            "template": "/template?name=sales-report",
            "approvals": "/approvals",
            "small-flow": f"/flows/{small_flow}",
            "large-flow": f"/flows/{large_flow}",
            "schedulers": "/schedulers",
            "scheduler": "/scheduler?name=nightly-report",
            "groups": "/groups",
            "workers": "/workers",
        }
