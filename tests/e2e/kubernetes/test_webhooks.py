"""Alertmanager starts a pipeline over HTTP, and the operator sends notices to a chat, as their
guides describe.

The notice timers run at a tenth of their defaults, so a minute in the guide is 6 seconds here. The
tests share one namespace and one broker.
"""

import asyncio
import base64
import itertools
import json
import secrets
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import httpx
import pytest
import yaml

from anvilmq import Fail, Job, JobFailed
from anvilmq_proto.v1 import job_service_pb2
from tests.e2e.docs import snippets
from tests.e2e.kubernetes import plugin, pools
from tests.e2e.kubernetes.http_api import DASHBOARD, forwarded_api
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.resources import ADMIN, BROKER, POD, broker, resource, scheduler
from tests.e2e.kubernetes.signals import kill_container
from tests.e2e.kubernetes.waiting import wait_until
from tests.support import alertmanager
from tests.support.broker_process import free_ports
from tools.cluster import chart, commands, images
from tools.cluster.kubectl import Kubectl

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
MINUTE_S = 6
WAIT_S = 300
TOKEN = secrets.token_urlsafe(32)
SECRET_PATH = f"/services/{secrets.token_hex(8)}"
AUTHORIZATION = "Bearer only-for-the-chart"
SYSTEM = Kubectl(chart.NAMESPACE)


def secret(name, **values):
    return {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": values}


def guide_file(title):
    (text,) = (
        snippet.text for snippet in snippets.read("docs/howto/http.md") if snippet.title == title
    )
    return text


def helm(*arguments):
    return commands.run("helm", *arguments, f"--namespace={chart.NAMESPACE}")


@pytest.fixture(scope="module")
def chat(cluster):
    """Provide the chart's receiver. Namespaces can use its IP address, but no host name."""
    values = {
        "notices.secretName": "chat",
        "timers.noticeIntervalSeconds": MINUTE_S,
        "timers.noticeSettleSeconds": 5 * MINUTE_S,
    }
    revision = json.loads(helm("status", chart.RELEASE, "--output=json"))["version"]
    with Receiver() as receiver:
        values["notices.allowedHosts"] = f"{{{receiver.host}}}"
        SYSTEM.apply(secret("chat", url=receiver.url(SECRET_PATH), authorization=AUTHORIZATION))
        try:
            flags = [f"--set={name}={value}" for name, value in values.items()]
            helm("upgrade", chart.RELEASE, str(chart.DIRECTORY), "--reuse-values", *flags)
            SYSTEM.wait_for_rollout(chart.OPERATOR)
            yield receiver
        finally:
            helm("rollback", chart.RELEASE, str(revision))
            SYSTEM.wait_for_rollout(chart.OPERATOR)
            SYSTEM("delete", "secret/chat")


@pytest.fixture(scope="module")
def shop(chat, shared):
    """Provide a namespace whose broker has the HTTP API and a token for Alertmanager."""
    pools.allow_any_pod(shared)
    shared.apply(broker(dashboard={"enabled": True, "api": True}))
    # kubectl does not wait if more than one of the objects is missing.
    shared.wait("--for=create", ADMIN)
    shared.wait("--for=create", POD)
    tokens = yaml.safe_load(base64.b64decode(shared.get(ADMIN)["data"]["tokens.yaml"]))
    scopes = [{"scope": "produce", "queues": ["flowtemplate-on-alert"]}]
    tokens.append({"name": "alertmanager", "token": TOKEN, "scopes": scopes})
    shared.patch(ADMIN, {"stringData": {"tokens.yaml": yaml.safe_dump(tokens)}})
    shared.wait("--for=condition=Ready", BROKER)
    return shared


@pytest.fixture
def team(shop):
    """Provide a receiver for the namespace's own Secret, and delete that Secret afterwards."""
    with Receiver() as receiver:
        yield receiver
        shop("delete", "secret/anvilmq-notices", "--ignore-not-found")


def changes(receiver, kubectl, name):
    """Return the reason and the isProblem flag of each change that was reported for a resource."""
    listed = (
        change for _, body in receiver.notices(kubectl.namespace) for change in body["changes"]
    )
    return [(change["reason"], change["isProblem"]) for change in listed if change["name"] == name]


def wait_for_changes(receiver, kubectl, count, *names):
    for name in names:
        wait_until(
            lambda name=name: changes(receiver, kubectl, name)[count - 1 :],
            f"notice {count} of {name}",
            WAIT_S,
        )


def request_test_notice(kubectl):
    kubectl("annotate", BROKER, "--overwrite", f"anvilmq.io/test-notice={time.time_ns()}")


def notice_error(kubectl):
    return kubectl.get(BROKER)["status"].get("notice", {}).get("error", "")


def assert_url_is_hidden(kubectl):
    texts = [SYSTEM("logs", chart.OPERATOR), kubectl("get", "events,anvilmq", "-o", "json")]
    assert not [line for text in texts for line in text.splitlines() if SECRET_PATH in line]


def operator_pod():
    return f"pod/{pools.only_pod(SYSTEM, chart.OPERATOR_SELECTOR)['metadata']['name']}"


def run_schedulers(kubectl, queue, names, *, fail):
    """Trigger the schedulers, and let one worker fail or complete their runs."""
    with pools.connected(kubectl) as app:

        @app.job(queue=queue, name="build")
        async def build(_job: Job, _args: None) -> None:
            if fail:
                raise Fail("the disk is full")

        async def run_all():
            # The worker starts first, so that no notice reports its absence.
            worker = app.worker(concurrency=50)
            await worker.start()
            # On a busy machine, hundreds of concurrent calls would exceed their time limit.
            handles = [await app.trigger(name) for name in names]
            await asyncio.gather(
                *(handle.result(timeout=pools.WAIT) for handle in handles), return_exceptions=True
            )
            await worker.stop()

        asyncio.run(run_all())


def define_schedulers(kubectl, queue, names):
    manifests = [scheduler(name, jobTemplate={"queue": queue, "name": "build"}) for name in names]
    kubectl.apply(*manifests, flags=["--server-side"])

    def are_ready():
        template = "{range .items[*]}{.metadata.name}={.status.conditions[?(@.type=='Ready')].status} {end}"
        return {f"{name}=True" for name in names} <= set(
            kubectl("get", "jobschedulers", f"-o=jsonpath={template}").split()
        )

    wait_until(are_ready, "the schedulers are ready", WAIT_S)


def test_alertmanager_starts_one_run_for_each_delivery(shop, team, tmp_path):
    shop.apply(yaml.safe_load(guide_file("on-alert.yaml").replace("busybox:1.37", images.STOCK)))
    shop.wait("--for=condition=Ready", "flowtemplate/on-alert", timeout=WAIT_S)
    (port,) = free_ports(1)
    (tmp_path / "token").write_text(f"{TOKEN}\n")
    text = guide_file("receivers.yaml").replace(f"{DASHBOARD}.shop.svc:8080", f"127.0.0.1:{port}")
    config = yaml.safe_load(text.replace("/etc/alertmanager/secrets/anvilmq", str(tmp_path)))
    webhooks = config["receivers"][0]["webhook_configs"]
    url = webhooks[0]["url"]
    # The second webhook records the same deliveries, and also the end of the alert.
    webhooks.append({"url": team.url("/copy"), "send_resolved": True})
    config["route"] = {
        "receiver": "anvilmq",
        "group_by": ["alertname"],
        "group_wait": "0s",
        "group_interval": "1s",
    }
    alert = {"labels": {"alertname": "DiskFull"}, "startsAt": datetime.now(UTC).isoformat()}
    headers = {"Authorization": f"Bearer {TOKEN}", "Host": f"{DASHBOARD}.{shop.namespace}.svc:8080"}

    def deliver(body):
        return httpx.post(url, content=body, headers=headers, trust_env=False, timeout=60)

    def deliver_20_times(body):
        with ThreadPoolExecutor(20) as senders:
            return [
                response.raise_for_status().json() for response in senders.map(deliver, [body] * 20)
            ]

    def run_ids():
        request = job_service_pb2.ListJobsRequest(filter={"queue": "flowtemplate-on-alert"})
        jobs = (
            app.client.call(job_service_pb2.ListJobsResponse, request, timeout_s=60).result().jobs
        )
        return {job.flow_id for job in jobs}

    with pools.connected(shop) as app:
        with forwarded_api(shop, port), alertmanager.serve(tmp_path, config) as post_alert:
            wait_until(lambda: deliver(b"{").status_code == 400, "the API responds", WAIT_S)
            wait_until(
                lambda: deliver(b"[]").status_code != 401, "the broker has loaded the token", WAIT_S
            )
            post_alert(alert)
            wait_until(run_ids, "the run starts", WAIT_S)
            (run_id,) = run_ids()
            app.handle(run_id).result_sync(timeout=pools.WAIT)
            step = app.handle(plugin.jobs_of(app, run_id)["diagnose"].job_id)
            assert "diagnosing DiskFull" in pools.log(app, step)
            post_alert(alert | {"endsAt": datetime.now(UTC).isoformat()})
            wait_until(lambda: team.requests[1:], "the alert ends", WAIT_S)
            firing, resolved = (request.body for request in team.requests)
            assert json.loads(resolved)["status"] == "resolved"
            assert deliver_20_times(firing) == [{"id": run_id, "existing": True}] * 20
            another = firing.replace(b"DiskFull", b"DiskSlow")
            responses = deliver_20_times(another)
            (another_id,) = {response["id"] for response in responses}
            assert [response["existing"] for response in responses].count(False) == 1
        shop("delete", "pod", "--selector=app.kubernetes.io/component=dashboard")
        with forwarded_api(shop, port):
            assert deliver_20_times(firing) == [{"id": run_id, "existing": True}] * 20
        assert run_ids() == {run_id, another_id}


def test_step_posts_to_the_url_in_a_secret(shop, team):
    host = team.expose(shop, "hook")
    job = {"data": {"text": "done"}, "http": {"urlFrom": {"secretName": "hook"}}}
    shop.apply(
        secret("hook", url=f"http://{host}:{team.port}{SECRET_PATH}\n"),
        resource("FlowTemplate", "announce", {"steps": [{"name": "post", "job": job}]}),
        resource("FlowRun", "announce", {"templateRef": {"name": "announce"}}),
    )
    shop.wait("--for=condition=Succeeded", "flowrun/announce", timeout=WAIT_S)
    assert [(request.path, json.loads(request.body)) for request in team.requests] == [
        (SECRET_PATH, {"text": "done"})
    ]
    assert SECRET_PATH not in shop("logs", "--selector=anvilmq.io/pool=anvilmq-runner", "--tail=-1")
    assert_url_is_hidden(shop)


def test_each_problem_and_each_recovery_gives_one_notice(shop, chat):
    steps = [{"name": "wait", "job": {"queue": "nobody", "name": "build"}}]
    shop.apply(
        resource("FlowTemplate", "doomed", {"steps": steps, "timeoutSeconds": 1}),
        resource("FlowRun", "release", {"templateRef": {"name": "doomed"}}),
    )
    define_schedulers(shop, "failing", ["failing"])
    # Its runs are delayed, so they neither succeed nor lack a worker.
    late = {"queue": "late", "name": "build", "delaySeconds": 3_600}
    shop.apply(
        scheduler("late", jobTemplate=late, schedule=None, everySeconds=5, overdueAfterSeconds=20)
    )
    for _ in range(2):
        run_schedulers(shop, "failing", ["failing"], fail=True)
    wait_for_changes(chat, shop, 1, "failing", "late", "release")

    run_schedulers(shop, "failing", ["failing"], fail=False)
    shop.patch(
        "jobscheduler/late",
        {"spec": {"everySeconds": 31_536_000, "jobTemplate": {"delaySeconds": None}}},
    )
    shop.wait("--for=jsonpath={.status.observedGeneration}=2", "jobscheduler/late")
    run_schedulers(shop, "late", ["late"], fail=False)
    wait_for_changes(chat, shop, 2, "failing", "late")

    # A quota keeps the StatefulSet from replacing the pod.
    shop("create", "quota", "no-pods", "--hard=pods=0")
    shop.wait("--for=jsonpath={.status.hard.pods}=0", "resourcequota/no-pods")
    shop("delete", POD, "--wait=false")
    wait_for_changes(chat, shop, 1, "default")
    shop("delete", "resourcequota/no-pods")
    shop("annotate", "statefulset/anvilmq", "example.com/retry=now")
    wait_for_changes(chat, shop, 2, "default")

    time.sleep(2 * MINUTE_S)
    names = ("failing", "late", "release", "doomed", "default")
    reported = {name: changes(chat, shop, name) for name in names}
    print(*(body["text"] for _, body in chat.notices(shop.namespace)), reported, sep="\n")
    assert {name: [is_problem for _, is_problem in reported[name]] for name in names} == {
        "failing": [True, False],
        "late": [True, False],
        "release": [True],
        "doomed": [],
        "default": [True, False],
    }
    assert (reported["failing"][0][0], reported["late"][0][0]) == ("RunFailed", "Overdue")
    assert {(request.path, request.authorization) for request in chat.requests} == {
        (SECRET_PATH, AUTHORIZATION)
    }
    assert not any(b"the disk is full" in request.body for request in chat.requests)


def test_failed_job_in_an_ordinary_queue_reaches_the_receiver(shop, team):
    shop.apply(secret("anvilmq-notices", url=team.url(SECRET_PATH)))
    with pools.connected(shop) as app:

        @app.job(queue="payouts", name="pay")
        async def pay(_job: Job, _args: None) -> None:
            raise Fail("<!channel> the account is closed")

        async def fail_once():
            worker = app.worker()
            await worker.start()
            handle = await app.ref("payouts", "pay").add(None)
            with pytest.raises(JobFailed):
                await handle.result(timeout=pools.WAIT)
            await worker.stop()
            return handle.id

        job_id = asyncio.run(fail_once())
    wait_for_changes(team, shop, 1, "payouts")
    assert not any(b"channel" in request.body for request in team.requests)
    wait_until(
        lambda: "payouts" in str(shop.get(BROKER)["status"].get("notice", {}).get("problems")),
        "the Broker's status records the notice",
        WAIT_S,
    )
    plugin.anvilmq(shop, f"job rm {job_id}")
    wait_for_changes(team, shop, 2, "payouts")
    assert changes(team, shop, "payouts") == [("FailedJobs", True), ("Recovered", False)]


def test_secret_cannot_make_the_operator_call_another_host(shop, team):
    def expect_error(url, cause):
        shop.apply(secret("anvilmq-notices", url=url))
        request_test_notice(shop)
        wait_until(
            lambda: cause in notice_error(shop), f"the Broker's status says {cause!r}", WAIT_S
        )
        print(notice_error(shop))
        assert_url_is_hidden(shop)

    with Receiver() as forbidden:
        host = forbidden.expose(shop, "forbidden")
        expect_error(f"http://{team.host}@{host}:{forbidden.port}{SECRET_PATH}", "allowedHosts")
        with plugin.start(shop, "status") as status:
            assert "allowedHosts" in status.communicate()[0]
        team.redirects[SECRET_PATH] = f"http://{host}:{forbidden.port}{SECRET_PATH}"
        expect_error(team.url(SECRET_PATH), "307")
        team.redirects.clear()
        wait_until(lambda: not notice_error(shop), "the notice is delivered", WAIT_S)
    assert forbidden.requests == []
    assert {request.authorization for request in team.requests} == {None}


def test_lasting_problem_is_reported_after_an_outage_and_a_killed_operator(shop, team):
    shop.apply(secret("anvilmq-notices", url=team.url(SECRET_PATH)))
    team.stop()
    define_schedulers(shop, "lasting", ["lasting"])
    run_schedulers(shop, "lasting", ["lasting"], fail=True)
    wait_until(lambda: notice_error(shop), "the Broker reports the outage", WAIT_S)
    print(notice_error(shop))
    time.sleep(10 * MINUTE_S)
    assert_url_is_hidden(shop)
    kill_container(SYSTEM, operator_pod())
    team.start()
    wait_for_changes(team, shop, 1, "lasting")
    wait_until(lambda: not notice_error(shop), "the Broker's error is cleared", WAIT_S)
    assert changes(team, shop, "lasting") == [("RunFailed", True)]


def test_400_failing_schedulers_send_at_most_one_request_per_interval(shop, team):
    shop.apply(secret("anvilmq-notices", url=team.url(SECRET_PATH)))
    names = [f"tenant-{number}" for number in range(400)]
    define_schedulers(shop, "tenants", names)
    run_schedulers(shop, "tenants", names, fail=True)

    def reported():
        return [len(body["changes"]) + body["omitted"] for _, body in team.notices(shop.namespace)]

    wait_until(lambda: sum(reported()) >= 400, "every failure is reported", WAIT_S)
    time.sleep(3 * MINUTE_S)
    notices = team.notices(shop.namespace)
    gaps = [later - earlier for (earlier, _), (later, _) in itertools.pairwise(notices)]
    print(
        f"Changes per request: {reported()}. Seconds between requests: {[round(gap, 1) for gap in gaps]}."
    )
    assert sum(reported()) == 400, f"the last notice was: {notices[-1][1]['text']}"
    assert max(len(body["changes"]) for _, body in notices) == 20
    assert all(gap >= MINUTE_S for gap in gaps)
