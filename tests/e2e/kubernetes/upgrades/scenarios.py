"""Work that the released version starts, and that must survive an upgrade.

Each scenario is a generator. The chart is upgraded at its first `yield`. At the second, if it has
one, the worker is replaced by one with the current SDK, an empty /tmp and a new log.
"""

import itertools
import json
from contextlib import suppress

from anvilmq import errors
from anvilmq_pods.handlers import MANAGED_POOL
from anvilmq_proto.v1.flow_service_pb2 import (
    DecideApprovalRequest,
    DecideApprovalResponse,
    GetFlowRequest,
    GetFlowResponse,
    ListApprovalsRequest,
    ListApprovalsResponse,
)
from anvilmq_proto.v1.job_service_pb2 import GetJobRequest, GetJobResponse
from anvilmq_proto.v1.types_pb2 import JOB_STATE_DELAYED, WAIT_REASON_APPROVAL, WAIT_REASON_SLOT
from tests.e2e.kubernetes import file_pipeline, load, plugin, pools, release, resources
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

POOL_PODS = f"{pools.JOB_PODS},anvilmq.io/pool=pods"
WAIT_SCRIPT = "until [ -e /tmp/finish ]; do sleep 1; done"


def in_order():
    # The notice scenario comes first, so that the operator's retry delay elapses while the other
    # scenarios finish.
    return [
        pending_notice,
        unfinished_work,
        running_schedule,
        pinned_pipeline,
        running_celery_task,
        nested_approval,
        saved_failures,
        held_job,
        failed_run,
        outdated_run,
        celery_schedule,
        waiting_runs,
    ]


def anvilmq(kubectl, *args):
    return kubectl("exec", examples.WORKER, "--", "anvilmq", *args, "--timeout=60s").strip()


def logged(kubectl, event):
    """Return the rest of each line in the worker's log that starts with this word."""
    lines = kubectl("logs", examples.WORKER, "--tail=-1").splitlines()
    return [line.removeprefix(f"{event} ") for line in lines if line.startswith(f"{event} ")]


def wait_for_new_runner(kubectl):
    def tags():
        runners = pools.workers(kubectl, MANAGED_POOL)
        return {pod["spec"]["containers"][0]["image"].rpartition(":")[2] for pod in runners}

    wait_until(lambda: tags() == {release.NEW_TAG}, "the runner has been replaced", 240)


def unfinished_work(kubectl):
    """Keep a pod job running, a handler sleeping and a graph awaiting approval, and then finish
    them.
    """
    waiter = pools.pod_handler("wait", pools.container(WAIT_SCRIPT))
    steps = [
        {"name": "approve", "signal": {}},
        {"name": "after", "dependsOn": ["approve"], "job": {"queue": "reports", "name": "deploy"}},
    ]
    kubectl.apply(
        pools.pool("pods", handlers=[waiter]),
        resources.resource("FlowTemplate", "gated", {"steps": steps}),
        resources.run("gated", templateRef={"name": "gated"}),
    )
    with pools.connected(kubectl) as app:
        pod_job, sleeper = (
            app.ref("pods", "wait").add_sync(None),
            app.ref("reports", "trial").add_sync(None),
        )
        wait_until(
            lambda: pools.stored(app, sleeper).state == JOB_STATE_DELAYED, "the handler sleeps"
        )
        wait_until(lambda: kubectl.list("pods", POOL_PODS), "the job has a pod", 240)
        (pod,) = kubectl.list("pods", POOL_PODS)
        name = f"pod/{pod['metadata']['name']}"
        kubectl.wait("--for=condition=Ready", name)
        kubectl.wait("--for=jsonpath={.status.flowId}", "flowrun/gated")

        yield

        wait_until(
            lambda: pools.stored(app, pod_job).starts > 1, "the new runner adopts the pod", 240
        )
        kubectl.exec(name, "touch", "/tmp/finish")
        pod_job.result_sync(timeout=pools.WAIT)
        assert pools.stored(app, pod_job).attempt == 1
        assert [item["metadata"]["uid"] for item in kubectl.list("pods", POOL_PODS)] == [
            pod["metadata"]["uid"]
        ]

        assert pools.stored(app, sleeper).state == JOB_STATE_DELAYED
        sleeper.promote_sync()
        assert sleeper.result_sync(timeout=pools.WAIT) == "signed up"
        assert kubectl("logs", examples.WORKER, "--tail=-1").count("signed up") == 1

        flow_id = kubectl.get("flowrun/gated")["status"]["flowId"]
        assert "deployed" not in kubectl("logs", examples.WORKER, "--tail=-1")
        plugin.anvilmq(kubectl, f"flow approve {flow_id}")
        anvilmq(kubectl, "job", "wait", flow_id)


def running_schedule(kubectl):
    """Give a scheduler with its own pod one finished run, and keep another running."""
    pod = {"spec": {"containers": [pools.container(f"echo started; {WAIT_SCRIPT}")]}}
    kubectl.apply(resources.scheduler("backup", jobTemplate={"pod": pod}))
    kubectl.wait("--for=condition=Ready", "jobscheduler/backup")

    def finish(handle):
        (pod,) = kubectl.list("pods", f"{pools.JOB_PODS}={handle.id}")
        kubectl.exec(f"pod/{pod['metadata']['name']}", "touch", "/tmp/finish")
        handle.result_sync(timeout=pools.WAIT)

    def pod_ids():
        return {
            item["metadata"]["uid"] for item in kubectl.list("pods", "anvilmq.io/scheduler=backup")
        }

    with pools.connected(kubectl) as app:
        runs = finished, running = app.trigger_sync("backup"), app.trigger_sync("backup")
        wait_until(
            lambda: all("started" in pools.log(app, handle) for handle in runs),
            "both runs have started",
            240,
        )
        finish(finished)
        before = pod_ids()

        yield

        wait_until(
            lambda: kubectl.list("jobs", "anvilmq.io/scheduler=backup,anvilmq.io/store-id"),
            "adoption",
            240,
        )
        kubectl.wait("--for=jsonpath={.status.lastSuccessfulTime}", "jobscheduler/backup")
        finish(running)
        assert (pod_ids(), [pools.stored(app, handle).attempt for handle in runs]) == (
            before,
            [1, 1],
        )
        assert "started" in pools.log(app, finished)


def saved_failures(kubectl):
    """Keep two handlers asleep with a saved failure. Resume one on the released SDK, and one on the
    current SDK.
    """

    def resume(handle):
        plugin.anvilmq(kubectl, f"job promote {handle.id}")
        assert json.loads(anvilmq(kubectl, "job", "wait", handle.id)) == "card declined: 402"

    with pools.connected(kubectl) as app:
        orders = first, second = [
            app.ref("reports", "order").add_sync(None, max_attempts=1) for _ in range(2)
        ]
        wait_until(
            lambda: all(pools.stored(app, order).state == JOB_STATE_DELAYED for order in orders),
            "both sleep",
        )

    yield

    resume(first)
    assert sorted(logged(kubectl, "charging")) == sorted(order.id for order in orders)

    yield

    resume(second)
    assert logged(kubectl, "charging") == []


def nested_approval(kubectl):
    """Keep a nested graph awaiting approval. Its later steps use a result from before the
    upgrade.
    """

    def announce(name, text, **fields):
        return {
            "name": name,
            "job": {"queue": "reports", "name": "announce", "data": {"text": text}},
            **fields,
        }

    inner = [
        announce("build", "$(params.service)"),
        {"name": "review", "dependsOn": ["build"], "signal": {}},
        announce("ship", "shipped $(steps.build.result)", dependsOn=["build", "review"]),
    ]
    outer = [
        {"name": "release", "template": {"name": "inner", "params": {"service": "api"}}},
        announce("notify", "done", dependsOn=["release"]),
    ]
    kubectl.apply(
        resources.resource(
            "FlowTemplate", "inner", {"params": [{"name": "service"}], "steps": inner}
        ),
        resources.resource("FlowTemplate", "outer", {"steps": outer}),
        resources.run("nested", templateRef={"name": "outer"}),
    )
    kubectl.wait("--for=jsonpath={.status.flowId}", "flowrun/nested")
    flow_id = kubectl.get("flowrun/nested")["status"]["flowId"]

    def awaits_approval(app):
        root = (
            app.client.call(GetFlowResponse, GetFlowRequest(job_id=flow_id), timeout_s=60)
            .result()
            .root
        )
        requests = [
            GetJobRequest(job_id=node.job.job_id)
            for step in root.children
            for node in step.children
        ]
        jobs = [
            app.client.call(GetJobResponse, request, timeout_s=60).result().job
            for request in requests
        ]
        return any(job.wait.reason == WAIT_REASON_APPROVAL for job in jobs)

    with pools.connected(kubectl) as app:
        wait_until(lambda: awaits_approval(app), "the nested graph awaits approval")

    yield

    with pools.connected(kubectl) as app:
        assert awaits_approval(app)
    assert logged(kubectl, "announced") == ["api"]
    plugin.anvilmq(kubectl, f"flow approve {flow_id}")
    anvilmq(kubectl, "job", "wait", flow_id)
    assert logged(kubectl, "announced") == ["api", "shipped api", "done"]


def pinned_pipeline(kubectl):
    """Keep a run between two pods, the second of which reads the first one's result.

    The pods also share a file in a workspace.
    """

    def job(command, result, data, env=()):
        script = f'{command} && printf "{result}" > /dev/termination-log'
        container = pools.container(script, env=list(env))
        return {
            "data": data,
            "pod": {"spec": {"containers": [container], "securityContext": {"fsGroup": 1000}}},
        }

    variables = {"DAY": "$(data.day)", "RAW": "$(params.day)", "SOURCE": "$(data.source)"}
    env = [{"name": name, "value": value} for name, value in variables.items()]
    data = {"day": "$(params.day)", "source": "$(steps.extract.result)"}
    steps = [
        {"name": "extract", "job": job("touch /workspace/rows", "$HOSTNAME", {})},
        {"name": "approve", "signal": {}},
        {
            "name": "load",
            "dependsOn": ["approve"],
            "job": job("test -e /workspace/rows", "$DAY $RAW $SOURCE", data, env),
        },
    ]
    spec = {
        "updatePolicy": "NewRuns",
        "params": [{"name": "day", "default": "monday"}],
        "steps": steps,
        "workspace": {"size": "100Mi"},
    }
    kubectl.apply(resources.resource("FlowTemplate", "pipeline", spec))
    kubectl.wait("--for=condition=Ready", "flowtemplate/pipeline")

    def start_and_extract():
        """Return the ID of a new run, and the name of the pod that has run its first step."""
        flow_id = plugin.anvilmq(kubectl, "flow run pipeline")
        with pools.connected(kubectl) as app:
            return flow_id, app.handle(plugin.jobs_of(app, flow_id)["extract"].job_id).result_sync(
                timeout=pools.WAIT
            )

    old_id, old_pod = start_and_extract()

    yield

    wait_for_new_runner(kubectl)
    plugin.anvilmq(kubectl, f"flow approve {old_id} approve")
    new_id, new_pod = start_and_extract()
    plugin.anvilmq(kubectl, f"flow approve {new_id} approve")
    with pools.connected(kubectl) as app:
        results = [
            app.handle(flow_id).result_sync(timeout=pools.WAIT) for flow_id in (old_id, new_id)
        ]
    assert results == [
        {"load": f"monday monday {old_pod}"},
        {"load": f"monday monday {new_pod}"},
    ]


def outdated_run(kubectl):
    """Keep a run pinned to the first revision of a template that has since been edited."""

    def template(version):
        pod = {"spec": {"containers": [pools.container(f"echo {version} > /dev/termination-log")]}}
        steps = [
            {"name": "approve", "signal": {}},
            {"name": "deploy", "dependsOn": ["approve"], "job": {"pod": pod}},
        ]
        return resources.resource(
            "FlowTemplate", "edited", {"updatePolicy": "NewRuns", "steps": steps}
        )

    kubectl.apply(template(1), resources.run("outdated", templateRef={"name": "edited"}))
    kubectl.wait("--for=jsonpath={.status.flowId}", "flowrun/outdated")
    flow_id = kubectl.get("flowrun/outdated")["status"]["flowId"]
    kubectl.apply(template(2))
    kubectl.wait("--for=jsonpath={.status.outdatedRuns}=1", "flowtemplate/edited")

    yield

    wait_for_new_runner(kubectl)
    plugin.anvilmq(kubectl, f"flow approve {flow_id} approve")
    with pools.connected(kubectl) as app:
        assert app.handle(flow_id).result_sync(timeout=pools.WAIT) == {"deploy": 1}


def failed_run(kubectl):
    """A FlowRun that has failed keeps its status and does not run again, until its flow is
    retried.
    """

    def outcome():
        status = kubectl.get("flowrun/failed")["status"]
        return (
            status["flowId"],
            status["completionTime"],
            kubectl.condition("flowrun/failed", "Succeeded"),
        )

    steps = [{"name": "migrate", "job": {"queue": "reports", "name": "migrate", "maxAttempts": 1}}]
    kubectl.apply(
        resources.resource("FlowTemplate", "migration", {"steps": steps}),
        resources.run("failed", templateRef={"name": "migration"}),
    )
    kubectl.wait_for_reason("flowrun/failed", "Failed", type="Succeeded")
    before = outcome()
    assert "the table is locked" in before[-1]["message"]

    yield

    assert (outcome(), len(logged(kubectl, "migrating"))) == (before, 1)
    kubectl("exec", examples.WORKER, "--", "touch", "/tmp/unlocked")
    plugin.anvilmq(kubectl, "flow retry failed")
    anvilmq(kubectl, "job", "wait", before[0])
    assert len(logged(kubectl, "migrating")) == 2

    yield

    kubectl.wait("--for=condition=Succeeded", "flowrun/failed")
    assert outcome()[0] == before[0]


def pending_notice(kubectl):
    """Keep the notice of a failed run pending, because its receiver is unavailable until after the
    upgrade.
    """

    def reports_the_run(requests):
        changes = [
            change for request in list(requests) for change in json.loads(request.body)["changes"]
        ]
        return ("FlowRun", "expired", True) in [
            (one["kind"], one["name"], one["isProblem"]) for one in changes
        ]

    steps = [
        {"name": "approve", "signal": {"timeoutSeconds": 1}},
        {"name": "never", "dependsOn": ["approve"], "job": resources.JOB},
    ]
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "anvilmq-notices"}}
    with Receiver() as receiver:
        receiver.is_unavailable = True
        kubectl.apply(
            secret | {"stringData": {"url": receiver.url("/notices")}},
            resources.resource("FlowTemplate", "expiring", {"steps": steps}),
            resources.run("expired", templateRef={"name": "expiring"}),
        )
        wait_until(
            lambda: reports_the_run(receiver.refused),
            "the released operator tries to send the notice",
            240,
        )

        yield

        receiver.is_unavailable = False

        yield

        wait_until(lambda: reports_the_run(receiver.requests), "the notice arrives", 240)
    # The procedure ends by waiting for every FlowRun to succeed.
    kubectl("delete", "flowrun/expired")


def waiting_runs(kubectl):
    """Keep one run in its template's only slot, and two in line. They must run in order, and one at
    a time.
    """

    def turn(name, **fields):
        job = {"queue": "reports", "name": "take-turn", "data": {"text": f"$(params.run) {name}"}}
        return {"name": name, "job": job, **fields}

    def wait_for_approval(app, flow_id):
        def approvals():
            request = ListApprovalsRequest(job_id=flow_id)
            return app.client.call(ListApprovalsResponse, request, timeout_s=60).result().approvals

        (approval,) = wait_until(approvals, f"run {flow_id} awaits approval", 240)
        return approval

    def assert_in_line(app, flow_ids):
        for flow_id in flow_ids:
            assert pools.stored(app, app.handle(flow_id)).wait.reason == WAIT_REASON_SLOT

    steps = [
        turn("begins"),
        {"name": "approve", "dependsOn": ["begins"], "signal": {}},
        turn("ends", dependsOn=["approve"]),
    ]
    spec = {"params": [{"name": "run"}], "concurrency": {"limit": 1}, "steps": steps}
    kubectl.apply(resources.resource("FlowTemplate", "serial", spec))
    flow_ids = []
    # The released operator submits FlowRuns in any order, so each is created when the previous one
    # has its flow.
    for name in ("one", "two", "three"):
        kubectl.apply(resources.run(name, templateRef={"name": "serial"}, params={"run": name}))
        flow_ids.append(file_pipeline.flow_id(kubectl, name))
    with pools.connected(kubectl) as app:
        wait_for_approval(app, flow_ids[0])
        assert_in_line(app, flow_ids[1:])

    yield

    with pools.connected(kubectl) as app:
        for index, flow_id in enumerate(flow_ids):
            approval = wait_for_approval(app, flow_id)
            assert_in_line(app, flow_ids[index + 1 :])
            decision = DecideApprovalRequest(job_id=approval.job_id, approve_json="true")
            app.client.call(DecideApprovalResponse, decision, timeout_s=60).result()
            app.handle(flow_id).result_sync(timeout=pools.WAIT)
    # A step can run twice in a row, because delivery is at least once.
    turns = [line for line, _ in itertools.groupby(logged(kubectl, "turn"))]
    assert turns == [
        "one begins",
        "one ends",
        "two begins",
        "two ends",
        "three begins",
        "three ends",
    ]


def held_job(kubectl):
    """A strict job that the released worker holds stays held, and finishes its only attempt on a
    fixed worker.
    """

    def if_held():
        """Return the job if it is held. Its attempt must come from this read, because it may start
        again at once.
        """
        job = pools.stored(app, refund)
        is_held = (
            job.state == JOB_STATE_DELAYED
            and "failed before it reached 'reserve'" in job.blocked.message
        )
        return job if is_held else None

    def promote():
        # A held job also starts by itself from time to time.
        with suppress(errors.FailedPrecondition):
            refund.promote_sync()

    with pools.connected(kubectl) as app:
        refund = app.ref("reports", "refund").add_sync(None, max_attempts=1)
        wait_until(
            lambda: pools.stored(app, refund).state == JOB_STATE_DELAYED, "the refund sleeps"
        )
        kubectl("exec", examples.WORKER, "--", "touch", "/tmp/broken")
        refund.promote_sync()
        attempt = wait_until(if_held, "the refund is held").attempt

        yield

        wait_until(if_held, "the refund is still held")
        holds = len(logged(kubectl, "breaking"))
        promote()
        wait_until(
            lambda: len(logged(kubectl, "breaking")) > holds,
            "the released worker tries the refund again",
        )
        assert wait_until(if_held, "the refund is held again").attempt == attempt
        assert logged(kubectl, "reserving") == [refund.id]

        yield

        promote()
        assert refund.result_sync(timeout=pools.WAIT) == "reserved"
        assert (pools.stored(app, refund).attempt, logged(kubectl, "reserving")) == (1, [])


def celery_worker(name, filename):
    """Return the manifests of a released Celery worker that has one process and is never
    restarted.
    """
    code, deployment = examples.worker(load.CODE.with_name(filename).read_text(encoding="utf-8"))
    spec = deployment["spec"]["template"]["spec"] | {"restartPolicy": "Never"}
    code["metadata"]["name"] = spec["volumes"][-1]["configMap"]["name"] = name
    (container,) = spec["containers"]
    container["image"] = release.CELERY_IMAGE
    container["command"] = ["anvilmq", "worker", "celery", "-A", "shop.reports", "--concurrency=1"]
    container["env"].append({"name": "PYTHONPATH", "value": "/app"})
    del container["readinessProbe"], container["livenessProbe"]
    return code, {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def running_celery_task(kubectl):
    """Keep one Celery task running, with another behind it. Each must run exactly once."""

    def in_pod(*command):
        return kubectl("exec", "pod/celery", "--", *command).splitlines()

    def completed():
        return json.loads(
            anvilmq(kubectl, "job", "list", "--queue=celery", "--state=completed", "--output=json")
        )

    tasks = ["running", "queued"]
    kubectl.apply(*celery_worker("celery", "celery_tasks.py"))
    kubectl.wait("--for=condition=Ready", "pod/celery")
    in_pod("python", "-m", "shop.reports", "call", *tasks)
    wait_until(lambda: in_pod("cat", "/tmp/starts"), "the first task has started", 240)

    yield

    assert in_pod("cat", "/tmp/starts") == ["running"]
    in_pod("touch", "/tmp/finish")
    assert in_pod("python", "-m", "shop.reports", "results", *tasks) == [
        "exported running",
        "exported queued",
    ]
    wait_until(
        lambda: len(completed()["items"]) == len(tasks), "the broker has recorded both results"
    )
    assert in_pod("cat", "/tmp/starts") == tasks


def celery_schedule(kubectl):
    """Keep an entry of `beat_schedule` firing on a released worker. Each of its ticks must call the
    task.
    """

    def calls():
        return set(kubectl("exec", "pod/reminders", "--", "cat", "/tmp/calls").split())

    def jobs():
        return json.loads(
            anvilmq(kubectl, "job", "list", "--queue=reminders", "--limit=1000", "--output=json")
        )["items"]

    kubectl.apply(*celery_worker("reminders", "celery_schedule.py"))
    kubectl.wait("--for=condition=Ready", "pod/reminders")
    wait_until(calls, "the schedule calls its task", 240)

    yield

    before = calls()
    wait_until(
        lambda: len(calls() - before) >= 2, "the schedule calls its task after the upgrade", 240
    )
    plugin.anvilmq(kubectl, "schedule suspend celery.shop:remind")
    wait_until(
        lambda: {job["state"] for job in jobs()} == {"JOB_STATE_COMPLETED"},
        "every job has completed",
        240,
    )
    ticks = [job for job in jobs() if int(job.get("tickAtMs", 0))]
    # A tick can run twice, because delivery is at least once.
    wait_until(
        lambda: len(calls()) >= len(ticks) >= 3, f"each of {len(ticks)} ticks has called the task"
    )
