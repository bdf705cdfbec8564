"""The operator, the broker and the runner agree on which revision of a pod a step runs."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from anvilmq.admin import Admin
from anvilmq_operator import definitions, model
from anvilmq_operator.pools import REVISION, PoolSpec
from anvilmq_operator.runner import revisions
from anvilmq_pods import attempt, workspace
from anvilmq_pods.handlers import MANAGED_POOL, Handler, Pool
from anvilmq_proto.v1.flow_service_pb2 import CancelFlowRequest, RetryFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import (
    UPDATE_POLICY_ALL_RUNS,
    GetFlowTemplateRequest,
    RunFlowTemplateRequest,
)
from anvilmq_proto.v1.job_service_pb2 import ListJobsRequest
from tests.unit.operator_.builders import pod
from tests.unit.operator_.harness import NAMESPACE

KIND, POOL = "FlowTemplate", Pool(NAMESPACE, MANAGED_POOL, "uid")
DIGEST = f"sha256:{'a' * 64}"


class Release:
    """A template with one step, and one run of it."""

    def __init__(self, harness, policy):
        self.harness, self.policy = harness, policy

    async def start(self, **job):
        await self.harness.broker_ready()
        self.admin = Admin(self.harness.link._loopback)
        await self.apply("test", **job)
        self.flow_id = (
            await self.admin.run_flow_template(RunFlowTemplateRequest(template="release"))
        ).flow_id
        return self

    async def apply(self, step, /, **job):
        spec = {"steps": [{"name": step, "job": job}]}
        if self.policy:
            spec["updatePolicy"] = self.policy
        await self.harness.apply(KIND, {"metadata": {"name": "release"}, "spec": spec})

    async def job(self):
        return (await self.admin.list_jobs(ListJobsRequest(filter={"name": "release/test"}))).jobs[
            0
        ]

    def pooled(self):
        return self.harness.api.get("WorkerPool", MANAGED_POOL)["spec"]["handlers"]

    async def handler(self):
        """Return the handler that the runner chooses for the step."""
        job, handlers = (
            await self.job(),
            {(item["queues"][0], item["name"]): item for item in self.pooled()},
        )
        kube = self.harness.ctx.kube
        cluster = SimpleNamespace(
            pool=POOL,
            kube=kube,
            now=lambda: 0,
            handlers=handlers,
            find_shared=lambda kind, name, since: kube.find(kind, NAMESPACE, name),
        )
        app = SimpleNamespace(
            client=SimpleNamespace(call=lambda _, request: self.admin.get_job(request))
        )
        owner = revisions.template_of(cluster, job.queue, job.name)
        return await revisions.find_handler(
            app, cluster, SimpleNamespace(id=job.job_id, queue=job.queue, name=job.name), owner
        )

    async def revisions(self):
        return sorted(
            [item["revision"] async for item in self.harness.ctx.kube.list(REVISION, NAMESPACE)]
        )


@pytest.fixture
async def release(harness):
    return await Release(harness, "NewRuns").start(pod=pod("v1"))


async def test_pinned_run_keeps_its_pod_until_it_ends(harness, release):
    await release.apply("test", pod=pod("v2"))
    assert ((await release.handler())["pod"], await release.revisions()) == (pod("v1"), [1, 2])
    await release.apply("mail", queue="mail", name="send")
    assert ((await release.handler())["pod"], await release.revisions()) == (pod("v1"), [1])
    assert harness.status(KIND, "release")["outdatedRuns"] == 1
    assert "ActiveRunsAffected" not in harness.api.events()
    await release.admin.cancel_flow(CancelFlowRequest(flow_id=release.flow_id))
    await harness.ctx.managed_pools.sync(NAMESPACE)
    assert not harness.api.has("WorkerPool", MANAGED_POOL)
    harness.ctx.registry.forget(model.Key("WorkerPool", NAMESPACE, MANAGED_POOL))
    await harness.converge(KIND, "release")
    assert (await release.revisions(), harness.status(KIND, "release").get("outdatedRuns")) == (
        [],
        None,
    )


async def test_pinned_run_keeps_its_pod_after_a_restore_has_changed_the_uids(harness, release):
    await release.apply("test", pod=pod("v2"))
    harness.api.drop(KIND, "release")
    async for item in harness.ctx.kube.list(REVISION, NAMESPACE):
        del harness.api.get(REVISION, item["metadata"]["name"])["metadata"]["ownerReferences"]
    foreign = {"name": "other", "labels": {"anvilmq.io/template-uid": "gone"}}
    harness.api.put(
        REVISION,
        {"metadata": foreign, "revision": 7, "data": {"handlers": [{"name": "releases/test"}]}},
    )
    await release.apply("test", pod=pod("v2"))
    assert (await release.handler())["pod"] == pod("v1")
    owners = [
        item["metadata"].get("ownerReferences")
        async for item in harness.ctx.kube.list(REVISION, NAMESPACE)
    ]
    uid = harness.api.get(KIND, "release")["metadata"]["uid"]
    assert [owner and owner[0]["uid"] for owner in owners] == [uid, uid, None]


async def test_revisions_do_not_hold_up_a_deletion_that_orphans_the_pods(harness, release):
    harness.api.get(KIND, "release")["metadata"] |= {
        "deletionTimestamp": "2027-01-15T08:00:00Z",
        "finalizers": ["orphan"],
    }
    await harness.work(model.Key(KIND, NAMESPACE, "release"))
    assert await release.revisions() == []


async def test_retry_gives_a_pinned_run_the_current_pod(release):
    await release.apply("test", pod=pod("v2"))
    await release.admin.cancel_flow(CancelFlowRequest(flow_id=release.flow_id))
    await release.admin.retry_flow(RetryFlowRequest(flow_id=release.flow_id))
    assert (await release.handler())["pod"] == pod("v2")


async def test_removing_the_last_pod_removes_the_runner_but_not_a_workspace(harness):
    release = await Release(harness, "AllRuns").start(pod=pod("v1"))
    await release.admin.cancel_flow(CancelFlowRequest(flow_id=release.flow_id))
    name = workspace.name(release.flow_id)
    harness.api.put(
        "Job", {"metadata": {"name": name, "labels": {workspace.SCOPE: release.flow_id}}}
    )
    await release.apply("mail", queue="mail", name="send")
    assert (harness.api.has("WorkerPool", MANAGED_POOL), harness.api.has("Job", name)) == (
        False,
        True,
    )


async def test_secret_of_a_pinned_request_stays_in_the_pool(harness):
    old, new = (
        {"url": "http://shop/", "headersFrom": {"secretName": name}} for name in ("old", "new")
    )
    release = await Release(harness, "NewRuns").start(http=old)
    await release.apply("test", http=new)
    assert ([item["http"] for item in release.pooled()], (await release.handler())["http"]) == (
        [old, new],
        old,
    )
    assert model.parse(harness.api.get("WorkerPool", MANAGED_POOL)["spec"], PoolSpec).needs_account


async def test_deleting_the_template_cancels_the_steps_of_every_revision(harness, release):
    await release.apply("renamed", pod=pod("v2"))
    await harness.delete(KIND, "release")
    await harness.ctx.managed_pools.sync(NAMESPACE)
    assert "no longer defines" in (await release.job()).finish_message


async def test_run_whose_revision_is_gone_names_a_retry_as_the_remedy(harness, release):
    """A restored backup can contain runs whose revision was deleted when they finished."""
    await release.apply("test", pod=pod("v2"))
    stored = [item async for item in harness.ctx.kube.list(REVISION, NAMESPACE)]
    oldest = min(stored, key=lambda item: item["revision"])
    harness.api.drop(REVISION, oldest["metadata"]["name"])
    with pytest.raises(revisions.HandlerRemoved, match="has been deleted; retry the run"):
        await release.handler()
    await release.admin.cancel_flow(CancelFlowRequest(flow_id=release.flow_id))
    await release.admin.retry_flow(RetryFlowRequest(flow_id=release.flow_id))
    assert (await release.handler())["pod"] == pod("v2")


async def test_disabling_inline_handlers_revokes_a_pinned_revision(harness, release):
    await release.apply("test", pod=pod("v2"))
    harness.ctx.settings = replace(harness.ctx.settings, inline_handlers=False)
    await harness.converge(KIND, "release")
    with pytest.raises(revisions.HandlerRemoved, match="has been deleted"):
        await release.handler()


async def test_unpinned_run_follows_an_edit_and_fails_when_its_pod_is_removed(harness):
    release = await Release(harness, "AllRuns").start(pod=pod("v1"))
    await release.apply("test", pod=pod("v2"))
    assert ((await release.handler())["pod"], await release.revisions()) == (pod("v2"), [2])
    assert "ActiveRunsAffected" in harness.api.events()
    await release.apply("renamed", pod=pod("v2"))
    assert not (await release.job()).finished_at_ms
    with pytest.raises(revisions.HandlerRemoved):
        await release.handler()


async def lose_revisions(harness):
    async for item in harness.ctx.kube.list(REVISION, NAMESPACE):
        harness.api.drop(REVISION, item["metadata"]["name"])


async def test_pinned_run_without_its_revision_uses_the_unchanged_template(harness, release):
    await lose_revisions(harness)
    assert (await release.handler())["pod"] == pod("v1")

    release.pooled()[0]["name"] = "release/.placeholder"
    with pytest.raises(revisions.Release):
        await release.handler()


async def test_pinned_run_waits_for_its_restored_template_to_be_applied(harness, release):
    await lose_revisions(harness)
    spec = harness.api.drop(KIND, "release")["spec"]
    harness.api.put(KIND, {"metadata": {"name": "release"}, "spec": spec})
    with pytest.raises(revisions.Release):
        await release.handler()

    await harness.converge(KIND, "release")
    assert (await release.handler())["pod"] == pod("v1")


@pytest.mark.parametrize("policy", ["NewRuns", "AllRuns"])
async def test_step_of_a_deleted_template_never_runs_a_placeholder(harness, policy):
    release = await Release(harness, policy).start(pod=pod("v1"))
    await lose_revisions(harness)
    harness.api.drop(KIND, "release")
    release.pooled()[0]["name"] = "release/.placeholder"
    with pytest.raises(revisions.HandlerRemoved, match="; start a new run"):
        await release.handler()


async def test_pinned_step_runs_its_own_pod_among_those_of_its_revision(harness, release):
    (revision,) = [item async for item in harness.ctx.kube.list(REVISION, NAMESPACE)]
    handlers = harness.api.get(REVISION, revision["metadata"]["name"])["data"]["handlers"]
    handlers.insert(0, handlers[0] | {"name": "release/build", "pod": pod("other")})
    assert (await release.handler())["pod"] == pod("v1")


def rendered_image(image, value):
    options = {
        "labels": {},
        "variables": {},
        "payload": b'{"v": "%s"}' % value.encode(),
        "timeout_s": None,
    }
    job = attempt.job(POOL, Handler("test", pod(image)), attempt.AttemptId("id", 1), **options)
    return job["spec"]["template"]["spec"]["containers"][0]["image"]


@pytest.mark.parametrize(
    ("prefix", "value"), [("host:5000/api:v", "1.2"), ("api@", DIGEST), ("api:", f"1@{DIGEST}")]
)
def test_image_takes_its_tag_or_digest_from_the_payload(prefix, value):
    assert rendered_image(f"{prefix}$(data.v)", value) == prefix + value


@pytest.mark.parametrize(
    "value", ["5000/other", "", "-x", "a b", "1\\n", "é", "x" * 129, "1@sha256:short"]
)
def test_value_that_is_not_a_tag_is_rejected(value):
    with pytest.raises(attempt.PayloadUnusable, match="not a valid tag or digest"):
        rendered_image("api:$(data.v)", value)


@pytest.mark.parametrize(
    "image", ["$(data.v)", "api$(data.v):1", "host:$(data.v)/api", "api:$(params.v)"]
)
def test_only_the_tag_or_digest_can_be_a_reference(image):
    with pytest.raises(model.Malformed, match="only the tag or digest"):
        attempt.sample_pod(POOL, Handler("test", pod(image)))


def test_pod_of_a_dry_run_belongs_to_a_job_as_a_real_one_does():
    metadata = attempt.sample_pod(POOL, Handler("test", pod("v1")))["metadata"]
    (owner,) = metadata["ownerReferences"]
    assert owner["kind"] == "Job"
    assert owner["controller"]
    assert "blockOwnerDeletion" not in owner
    for prefix in ("", "batch.kubernetes.io/"):
        assert (
            metadata["labels"][f"{prefix}job-name"],
            metadata["labels"][f"{prefix}controller-uid"],
        ) == (
            owner["name"],
            owner["uid"],
        )


async def test_runner_of_requests_cannot_create_jobs_until_it_has_had_a_pod(harness):
    async def role():
        await harness.converge("WorkerPool", MANAGED_POOL)
        return harness.api.get("RoleBinding", f"anvilmq-pool-{MANAGED_POOL}")["roleRef"]["name"]

    request = {"url": "http://shop/test"}
    release = await Release(harness, None).start(http=request)
    assert await role() == "anvilmq-runner-read-only"
    await release.apply("test", pod=pod("tests:1"))
    assert await role() == "anvilmq-runner"
    await release.apply("test", http=request)
    assert await role() == "anvilmq-runner"


async def test_template_that_was_stored_with_the_old_default_pins_only_its_later_runs(
    harness, monkeypatch
):
    template_request = definitions.template_request

    def request_of_old_operator(*arguments):
        request = template_request(*arguments)
        request.template.update_policy = UPDATE_POLICY_ALL_RUNS
        return request

    with monkeypatch.context() as patch:
        patch.setattr(definitions, "template_request", request_of_old_operator)
        release = await Release(harness, None).start(pod=pod("tests:1"))
    harness.ctx.registry.sent.clear()  # A new operator has sent nothing yet.
    await harness.converge(KIND, "release")
    await release.admin.run_flow_template(RunFlowTemplateRequest(template="release"))
    await release.apply("test", pod=pod("tests:1"), priority=1)
    stored = await release.admin.get_flow_template(GetFlowTemplateRequest(name="release"))
    assert (stored.template.runs.unpinned, stored.template.runs.outdated) == (1, 1)
