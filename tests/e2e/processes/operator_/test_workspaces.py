"""The volume of a run, with a real broker. The tests play the operator, the Job controller and the
garbage collector.
"""

import re
from unittest import mock

import pytest

from anvilmq import JobFailed, errors
from anvilmq_common.workspaces import parse_use
from anvilmq_manifests import pod_references
from anvilmq_operator.runner.cleanup import Cleaner
from anvilmq_operator.runner.workspaces import StepWorkspace
from anvilmq_pods import attempt
from anvilmq_proto.v1 import flow_service_pb2 as flows
from anvilmq_proto.v1 import job_service_pb2 as jobs
from anvilmq_proto.v1.worker_service_pb2 import ReportProgressRequest
from tests.e2e.processes.operator_ import pipeline_rig, runner_rig
from tests.e2e.processes.operator_.pipeline_rig import CLAIM, SMALL, claim_name, pod_spec, step
from tests.e2e.processes.operator_.runner_rig import SOON, TEMPLATE, WAIT
from tests.support.waiting import until

broker, rig, pipelines = runner_rig.broker, runner_rig.rig, pipeline_rig.pipelines


async def test_nested_steps_share_the_outermost_claim_until_the_clean_up_has_finished(
    pipelines, rig
):
    inner = await pipelines.define(step("load"), workspace={"size": "1Mi", "mountPath": "/data"})
    outer = await pipelines.define(
        {"name": "each", "forEach": [1, 2], "template": {"name": inner}},
        params=[{"name": "gib", "type": "Integer", "default": 1}],
        workspace={"size": "$(params.gib)Gi", "storageClassName": "fast"},
        **{"finally": [step("report")]},
    )
    async with pipelines.runner():
        run = await pipelines.start(outer, '{"gib": 5}')
        loads, report = (
            [await pipelines.complete_next() for _ in range(2)],
            await pipelines.next_job(),
        )
        claim, owner = pipelines.claim(run), rig.api.get("Job", claim_name(run))
        await pipelines.several_sweeps()
        assert len(rig.jobs()) == 4
        rig.complete(report, "")
        await run.result(timeout=WAIT)
        await until(lambda: not rig.jobs())
    assert claim["spec"] == {
        "accessModes": ["ReadWriteOnce"],
        "resources": {"requests": {"storage": "5Gi"}},
        "storageClassName": "fast",
    }
    assert [item["metadata"]["ownerReferences"][0]["name"] for item in (claim, owner)] == [
        claim_name(run),
        outer,
    ]
    assert (owner["spec"]["suspend"], owner["spec"]["parallelism"]) == (True, 0)
    assert not [write for write in rig.api.writes() if CLAIM in write]
    for job, name, path in (
        (loads[0], "load", "/data"),
        (loads[1], "load", "/data"),
        (report, "report", "/workspace"),
    ):
        assert pod_spec(job)["volumes"][-1]["persistentVolumeClaim"] == {
            "claimName": claim_name(run)
        }
        assert pod_spec(job)["containers"][0]["volumeMounts"][-1]["mountPath"] == path
        (term,) = pod_spec(job)["affinity"]["podAffinity"][
            "requiredDuringSchedulingIgnoredDuringExecution"
        ]
        labels = job["spec"]["template"]["metadata"]["labels"]
        assert term["labelSelector"]["matchLabels"].items() <= labels.items()
        assert (labels["anvilmq.io/flow-id"], labels["anvilmq.io/step"]) == (run.id, name)


async def test_nested_template_can_size_the_claim_and_a_shared_one_needs_no_affinity(pipelines):
    workspace = {"size": "$(params.size)", "accessMode": "ReadWriteMany"}
    inner = await pipelines.define(step("load"), params=[{"name": "size"}], workspace=workspace)
    nested = {
        "name": "nested",
        "dependsOn": ["plain"],
        "template": {"name": inner, "params": {"size": "3Gi"}},
    }
    outer = await pipelines.define(step("plain"), nested)
    async with pipelines.runner():
        run = await pipelines.start(outer)
        assert len(pod_spec(await pipelines.complete_next())["volumes"]) == 1
        assert "affinity" not in pod_spec(await pipelines.next_job())
        assert pipelines.claim(run)["spec"]["resources"]["requests"] == {"storage": "3Gi"}


async def test_claim_of_a_failed_run_is_kept_for_a_retry_and_collected_by_the_next_runner(
    pipelines, rig
):
    name = await pipelines.define(step("download"), step("load", "download"), workspace=SMALL)
    async with pipelines.runner():
        run = await pipelines.start(name)
        await pipelines.complete_next()
        await pipelines.fail_next(run)
        uid = pipelines.claim(run)["metadata"]["uid"]
        await pipelines.several_sweeps()
        await pipelines.retry(run)
        await pipelines.fail_next(run)
        assert pipelines.claim(run)["metadata"]["uid"] == uid
    rig.api.get("Job", claim_name(run))["metadata"]["labels"]["anvilmq.io/keep-failed-seconds"] = (
        "0"
    )
    async with pipelines.runner():
        await until(lambda: not rig.jobs())


async def test_claim_outlasts_an_empty_store_for_as_long_as_that_of_a_failed_run(pipelines, rig):
    def labels():
        return rig.api.get("Job", claim_name(run))["metadata"]["labels"]

    empty_store = mock.patch.multiple(
        Cleaner,
        fetch=mock.AsyncMock(side_effect=errors.NotFound),
        store_labels=mock.AsyncMock(return_value={attempt.STORE_ID: "empty"}),
    )
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("download"), workspace=SMALL))
        await pipelines.fail_next(run)
        with empty_store:
            await pipelines.several_sweeps()
            assert claim_name(run) in [job["metadata"]["name"] for job in rig.jobs()]
            await until(lambda: labels().get("anvilmq.io/missing-since"))
        await until(lambda: not labels()["anvilmq.io/missing-since"])
        with empty_store:
            await until(lambda: labels()["anvilmq.io/missing-since"])
            labels()["anvilmq.io/missing-since"] = "1"
            await until(lambda: not rig.jobs())


async def test_claim_of_a_deleted_run_is_collected_at_once(pipelines, rig):
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("download"), workspace=SMALL))
        await pipelines.fail_next(run)
        await pipelines.call(jobs.DeleteJobResponse, jobs.DeleteJobRequest(job_id=run.id))
        await until(lambda: not rig.jobs())


@pytest.mark.parametrize("fault", ["deleted", "terminating", "recreated", "items removed"])
async def test_step_never_starts_without_the_files_of_a_completed_one(pipelines, rig, fault):
    workspace = SMALL | {"keepFailedSeconds": 3_600}
    name = await pipelines.define(
        step("download", forEach=[1]), step("load", "download"), workspace=workspace
    )
    async with pipelines.runner():
        run = await pipelines.start(name)
        item = await pipelines.complete_next()
        await pipelines.fail_next(run)
        if fault == "items removed":
            request = jobs.DeleteJobRequest(job_id=item["metadata"]["labels"][attempt.JOB_ID])
            await pipelines.call(jobs.DeleteJobResponse, request)
        changes = {"terminating": {"deletionTimestamp": SOON}, "recreated": {"uid": "another"}}
        if fault in changes:
            pipelines.claim(run)["metadata"] |= changes[fault]
        else:
            rig.api.drop(CLAIM, claim_name(run))
        rig.api.forget()
        await pipelines.retry(run)
        with pytest.raises(
            JobFailed, match="was deleted with the files of step download; start a new run"
        ):
            await run.result(timeout=WAIT)
    assert not [write for write in rig.api.writes() if write.startswith("POST")]


async def test_run_records_its_workspace_before_the_first_pod_and_a_late_retry_is_refused(
    pipelines, rig
):
    workspace = SMALL | {"keepFailedSeconds": 0}
    plain = step("plain", "download")
    plain["job"] = plain["job"] | {"workspace": False}
    name = await pipelines.define(
        step("download", forEach=[1]), plain, step("load", "plain"), workspace=workspace
    )
    async with pipelines.runner():
        run = await pipelines.start(name)
        item = await pipelines.next_job()
        request = jobs.GetJobRequest(job_id=run.id, view="JOB_VIEW_FULL")
        use = parse_use((await pipelines.call(jobs.GetJobResponse, request)).job.progress_json)
        assert use.keep_failed_s == 0
        assert use.handlers == {f"flowtemplate-{name}": [f"{name}/download", f"{name}/load"]}
        rig.complete(item, "")
        await pipelines.fail_next(run)
        with pytest.raises(
            errors.JobStateConflict, match=r"kept for only 0 seconds.*use --from download"
        ):
            await pipelines.retry(run)


async def test_step_runs_although_the_token_may_not_write_to_the_root(pipelines, rig, monkeypatch):
    call = StepWorkspace._call
    denied = []

    async def deny_root(self, response_type, request):
        if isinstance(request, ReportProgressRequest) and request.job_id == self._flow_id:
            denied.append(request.job_id)
            raise errors.PermissionDenied("token is not authorized for the queue")
        return await call(self, response_type, request)

    monkeypatch.setattr(StepWorkspace, "_call", deny_root)
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("download"), workspace=SMALL))
        await pipelines.complete_next()
        await run.result(timeout=WAIT)
    assert denied == [run.id]


async def test_pending_pod_fails_with_its_claim_and_a_retry_without_earlier_files_gets_a_new_one(
    pipelines, rig
):
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("download"), workspace=SMALL))
        await pipelines.next_job()
        rig.api.drop(CLAIM, claim_name(run))
        with pytest.raises(JobFailed, match="was deleted before the pod started"):
            await run.result(timeout=WAIT)
        await pipelines.retry(run)
        job = await pipelines.next_job()
        assert (
            job["metadata"]["labels"]["anvilmq.io/workspace-uid"]
            == pipelines.claim(run)["metadata"]["uid"]
        )


async def test_claim_is_not_replaced_while_a_step_may_complete_on_the_earlier_one(pipelines, rig):
    name = await pipelines.define(step("slow"), step("flaky"), workspace=SMALL)
    async with pipelines.runner():
        await pipelines.start(name)
        started = {
            (job := await pipelines.next_job())["metadata"]["labels"]["anvilmq.io/step"]: job
            for _ in range(2)
        }
        flaky = rig.app.handle(started["flaky"]["metadata"]["labels"][attempt.JOB_ID])
        rig.set_pod(started["slow"], "Running", runner_rig.RUNNING)
        rig.fail(started["flaky"])
        await until(lambda: runner_rig.handle_is(flaky, "failed"))
        rig.api.drop(CLAIM, pod_spec(job)["volumes"][-1]["persistentVolumeClaim"]["claimName"])
        await flaky.retry()
        assert "may still be using it" in await rig.until_blocked(flaky, "WorkspaceNotReady")
        rig.complete(started["slow"], "")
        with pytest.raises(JobFailed, match="with the files of step slow"):
            await flaky.result(timeout=WAIT)


async def test_every_container_gets_the_mount_and_a_clean_up_never_starts_without_the_files(
    pipelines, rig
):
    (main,) = TEMPLATE["spec"]["containers"]
    containers = {
        "containers": [main, main | {"name": "side"}],
        "initContainers": [main | {"name": "first"}],
    }
    steps = step("write", pod={"spec": containers}), step("read", "write")
    name = await pipelines.define(*steps, workspace=SMALL, **{"finally": [step("report")]})
    async with pipelines.runner():
        run = await pipelines.start(name)
        pod = pod_spec(await pipelines.complete_next())
        read = await pipelines.next_job()
        rig.api.drop(CLAIM, claim_name(run))
        rig.fail(read)
        with pytest.raises(JobFailed):
            await run.result(timeout=WAIT)
    mounts = [
        item["volumeMounts"][-1]["mountPath"]
        for item in (*pod["containers"], *pod["initContainers"])
    ]
    assert mounts == ["/workspace"] * 3
    flow = await pipelines.call(flows.GetFlowResponse, flows.GetFlowRequest(job_id=run.id))
    (report,) = [child.job for child in flow.root.children if child.job.name.endswith("/report")]
    with pytest.raises(JobFailed, match="with the files of step write"):
        await rig.app.handle(report.job_id).result(timeout=WAIT)


async def test_claim_that_cannot_be_created_or_bound_blocks_the_step(pipelines, rig):
    rig.api.fail(403, "exceeded quota: storage", times=100_000, method="POST", kind=CLAIM)
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("download"), workspace=SMALL))
        flow = await pipelines.call(flows.GetFlowResponse, flows.GetFlowRequest(job_id=run.id))
        download = rig.app.handle(flow.root.children[0].job.job_id)
        assert "exceeded quota: storage" in await rig.until_blocked(download, "WorkspaceNotReady")
        request = flows.GetFlowRequest(job_id=run.id, include_source=True)
        assert (await pipelines.call(flows.GetFlowResponse, request)).template == flow.root.job.name
        rig.api.stop_failing()
        await pipelines.next_job()
        event = {
            "involvedObject": pipelines.claim(run)["metadata"],
            "type": "Warning",
            "message": "no such class",
        }
        rig.api.put("Event", {"metadata": {"name": "unbound"}, **event})
        assert "is not bound: no such class" in await rig.until_blocked(download, "PodNotStarting")


AFFINITY = {
    "podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}
}


@pytest.mark.parametrize(
    ("workspace", "spec", "error"),
    [
        ({}, {}, "set workspace.size in the outermost template"),
        (
            SMALL,
            {"affinity": AFFINITY},
            "a required podAffinity cannot be combined with a ReadWriteOnce workspace",
        ),
    ],
)
async def test_unusable_workspace_fails_the_step_with_a_remedy(pipelines, workspace, spec, error):
    name = await pipelines.define(
        step("download", pod={"spec": TEMPLATE["spec"] | spec}), workspace=workspace
    )
    async with pipelines.runner():
        with pytest.raises(JobFailed, match=re.escape(error)):
            await (await pipelines.start(name)).result(timeout=WAIT)


async def test_optional_step_whose_job_is_deleted_with_its_template_fails_the_flow(pipelines):
    name = await pipelines.define(step("scan", optional=True))
    async with pipelines.runner():
        run = await pipelines.start(name)
        job = await pipelines.next_job()
        pipelines.api.drop("FlowTemplate", name)
        pipelines.api.drop("Job", job["metadata"]["name"])
        with pytest.raises(JobFailed, match=f"FlowTemplate {name} was deleted"):
            await run.result(timeout=WAIT)


def with_variable(value):
    (container,) = TEMPLATE["spec"]["containers"]
    return step(
        "load",
        pod={"spec": {"containers": [container | {"env": [{"name": "DAY", "value": value}]}]}},
    )


@pytest.mark.parametrize("before", ["monday", "$(params.month)"])
async def test_retry_fails_if_an_edit_has_added_the_first_reference_to_a_pod(
    pipelines, rig, before
):
    params = [{"name": "day", "default": "monday"}]
    name = await pipelines.define(with_variable(before), params=params)
    async with pipelines.runner():
        run = await pipelines.start(name)
        await pipelines.fail_next(run)
    assert pod_spec(rig.jobs()[0])["containers"][0]["env"][-1]["value"] == before
    await pipelines.define(with_variable("$(params.day)"), name=name, params=params)
    async with pipelines.runner():
        await pipelines.retry(run)
        with pytest.raises(
            JobFailed, match=re.escape("no value for $(params.day); start a new run")
        ):
            await run.result(timeout=WAIT)


async def test_run_of_a_template_that_an_earlier_release_stored_gets_the_text_and_a_warning(
    pipelines,
):
    empty_plan = pod_references.Plan(reserved={}, warnings=[], digests={}, dependencies={})
    with mock.patch.object(pod_references, "plan", return_value=empty_plan):
        name = await pipelines.define(
            with_variable("$(params.day)"), params=[{"name": "day", "default": "monday"}]
        )
    async with pipelines.runner():
        run = await pipelines.start(name)
        job = await pipelines.complete_next()
        await run.result(timeout=WAIT)
    assert pod_spec(job)["containers"][0]["env"][-1]["value"] == "$(params.day)"
    request = jobs.ListJobLogsRequest(job_id=job["metadata"]["labels"][attempt.JOB_ID])
    log = await pipelines.call(jobs.ListJobLogsResponse, request)
    assert [
        line.level for line in log.lines if line.line.startswith("$(params.day) stays as text")
    ] == ["warning"]


PRIVATE = SMALL | {"private": True}


def claim_of(job):
    return pod_spec(job)["volumes"][-1]["persistentVolumeClaim"]["claimName"]


def owners(rig):
    return {job["metadata"]["name"] for job in rig.jobs() if job["spec"].get("suspend")}


def loop_over(template, **fields):
    return {"name": "each", "forEach": [1, 2], "template": {"name": template}, **fields}


async def test_each_item_has_a_private_claim_that_its_templates_share_and_that_ends_with_it(
    pipelines, rig
):
    helper = await pipelines.define(step("read"), workspace={"size": "9Gi"})
    nested = {"name": "nested", "dependsOn": ["write"], "template": {"name": helper}}
    inner = await pipelines.define(step("write"), nested, workspace=PRIVATE | {"size": "2Gi"})
    steps = (
        step("before"),
        loop_over(inner, dependsOn=["before"], parallelism=1, maxFailures=1),
        step("after", "each"),
    )
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(*steps, workspace=SMALL))
        before, write, read = [await pipelines.complete_next() for _ in range(3)]
        second_write = await pipelines.complete_next()
        rig.fail(second_read := await pipelines.next_job())
        after = await pipelines.next_job()
        await until(lambda: owners(rig) == {claim_name(run), claim_of(second_write)})
        assert await rig.log(run) == []
    assert [claim_of(job) for job in (before, read, second_read, after)] == [
        claim_name(run), claim_of(write), claim_of(second_write), claim_name(run),
    ]  # fmt: skip
    assert len({claim_name(run), claim_of(write), claim_of(second_write)}) == 3
    assert rig.api.get(CLAIM, claim_of(write))["spec"]["resources"]["requests"] == {
        "storage": "2Gi"
    }
    (term,) = pod_spec(read)["affinity"]["podAffinity"][
        "requiredDuringSchedulingIgnoredDuringExecution"
    ]
    assert claim_of(read).endswith(
        term["labelSelector"]["matchLabels"]["anvilmq.io/workspace"].lower()
    )


async def test_edit_of_private_does_not_move_a_nested_run_that_has_files(pipelines, rig):
    steps = step("write"), step("read", "write")
    inner = await pipelines.define(*steps, workspace=PRIVATE)
    outer = await pipelines.define({"name": "nested", "template": {"name": inner}})
    async with pipelines.runner():
        await pipelines.start(outer)
        write = await pipelines.next_job()
        await pipelines.define(*steps, name=inner, workspace=SMALL)
        rig.complete(write, "")
        assert claim_of(await pipelines.next_job()) == claim_of(write)


async def test_lost_files_name_the_first_step_to_repeat_and_repeating_it_recovers_the_run(
    pipelines, rig
):
    inner = await pipelines.define(
        step("publish", "parse"), step("parse", "fetch"), step("fetch"), workspace=PRIVATE
    )
    outer = await pipelines.define({"name": "nested", "template": {"name": inner}})
    async with pipelines.runner():
        run = await pipelines.start(outer)
        fetch, _, publish = [await pipelines.complete_next() for _ in range(3)]
        await run.result(timeout=WAIT)
        await until(lambda: not rig.jobs())
        rig.api.drop(CLAIM, claim_of(fetch))
        with pytest.raises(errors.JobStateConflict, match=r"use --from nested\.fetch"):
            await rig.app.handle(publish["metadata"]["labels"][attempt.JOB_ID]).retry(force=True)
        await rig.app.handle(fetch["metadata"]["labels"][attempt.JOB_ID]).retry(force=True)
        for _ in range(3):
            await pipelines.complete_next()
        await run.result(timeout=WAIT)


@pytest.mark.parametrize(("outer_fields", "count"), [({}, 1), ({"workspace": {}}, 0)])
async def test_log_of_a_run_warns_once_of_items_that_share_a_claim_by_default(
    pipelines, rig, outer_fields, count
):
    inner = await pipelines.define(step("load"), workspace=SMALL)
    async with pipelines.runner():
        run = await pipelines.start(
            await pipelines.define(loop_over(inner, forEach=[1, 2, 3]), **outer_fields)
        )
        assert {claim_of(await pipelines.complete_next()) for _ in range(3)} == {claim_name(run)}
        await run.result(timeout=WAIT)
    assert [line.partition(",")[0] for line in await rig.log(run)] == [
        f"several runs of {inner} share one volume"
    ] * count


async def test_step_without_the_workspace_runs_although_the_claim_is_refused(pipelines, rig):
    rig.api.fail(403, "exceeded quota: storage", times=100_000, method="POST", kind=CLAIM)
    load, alert = step("load"), step("alert")
    load["job"]["startTimeoutSeconds"], alert["job"]["workspace"] = 1, False
    main = {
        "name": "main",
        "volumeMounts": [{"name": "anvilmq-workspace", "mountPath": "/cache", "subPath": "cache"}],
    }
    fields = {
        "workspace": SMALL,
        "podDefaults": {"spec": {"containers": [main]}},
        "finally": [alert],
    }
    async with pipelines.runner():
        await pipelines.start(await pipelines.define(load, **fields))
        job = await pipelines.next_job()
    assert job["metadata"]["labels"]["anvilmq.io/step"] == "alert"
    assert "anvilmq-workspace" not in str(job)
    assert not owners(rig)


async def test_own_mount_of_the_volume_replaces_the_default_one_at_the_same_path(pipelines, rig):
    mount = {"name": "anvilmq-workspace", "mountPath": "/workspace", "subPathExpr": "$(DAY)"}
    pod = {"spec": {"containers": [TEMPLATE["spec"]["containers"][0] | {"volumeMounts": [mount]}]}}
    async with pipelines.runner():
        run = await pipelines.start(await pipelines.define(step("load", pod=pod), workspace=SMALL))
        for job in (await pipelines.next_job(), rig.api.get("Job", claim_name(run))):
            mounts = pod_spec(job)["containers"][0]["volumeMounts"]
            assert ([one for one in mounts if one["name"] == mount["name"]], claim_of(job)) == (
                [mount],
                claim_name(run),
            )


async def test_runs_that_start_together_take_turns_under_a_quota_of_two_jobs(pipelines, rig):
    rig.api.job_quota = 2
    name = await pipelines.define(step("load"), workspace=SMALL)
    runs = [await pipelines.start(name) for _ in range(3)]
    async with pipelines.runner():
        for _ in runs:
            await pipelines.complete_next()
        for run in runs:
            await run.result(timeout=WAIT)


@pytest.mark.parametrize(("kind", "reason"), [(CLAIM, "WorkspaceNotReady"), ("Job", "JobRefused")])
async def test_quota_error_names_the_claim_that_a_failed_run_keeps(pipelines, rig, kind, reason):
    name = await pipelines.define(step("load"), workspace=SMALL)
    async with pipelines.runner():
        await pipelines.fail_next(failed := await pipelines.start(name))
        await until(
            lambda: rig.api.get("Job", claim_name(failed))["metadata"]["labels"].get(
                "anvilmq.io/kept"
            )
        )
        if kind == CLAIM:
            rig.api.fail(403, "exceeded quota: claims", times=100_000, method="POST", kind=CLAIM)
        else:
            rig.api.job_quota = len(rig.jobs()) + 1
        run = await pipelines.start(name)
        flow = await pipelines.call(flows.GetFlowResponse, flows.GetFlowRequest(job_id=run.id))
        message = await rig.until_blocked(rig.app.handle(flow.root.children[0].job.job_id), reason)
    kept = claim_name(failed)
    assert message.endswith(
        f"keep the claims {kept}; to release one, run: kubectl delete job {kept} -n shop"
    )
