"""Notices, from a real broker's failures to a real HTTP receiver."""

import asyncio
import copy
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from email.utils import formatdate
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace
from structlog.testing import capture_logs
from yarl import URL

from anvilmq import errors
from anvilmq.admin import Admin
from anvilmq_monitoring.notices.bodies import Format
from anvilmq_monitoring.notices.delivery import Receiver
from anvilmq_operator import conditions, model
from anvilmq_operator.clients import receivers
from anvilmq_operator.controllers.notices.notices import Notices
from anvilmq_operator.errors import KubeError
from anvilmq_operator.render.tokens import encoded
from anvilmq_proto.v1.flow_service_pb2 import CancelFlowRequest
from anvilmq_proto.v1.flow_template_service_pb2 import RunFlowTemplateRequest
from anvilmq_proto.v1.job_service_pb2 import CancelJobRequest, DeleteJobRequest, GetJobRequest
from anvilmq_proto.v1.scheduler_service_pb2 import (
    DeleteSchedulerRequest,
    GetSchedulerRequest,
    RepairSchedulerRequest,
    TriggerSchedulerRequest,
)
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoRequest, GetServerInfoResponse
from anvilmq_proto.v1.worker_service_pb2 import ClaimJobsRequest, ReportProgressRequest
from tests.support.sample_shop import Shop
from tests.unit.operator_.harness import make_scheduler
from tests.unit.operator_.runs import COMPLETE, RUN, make_graph, poll, resync, work

PATH = "/hooks/T0PSECRET"
FAIL = {
    "outcome": "SETTLE_OUTCOME_FAIL",
    "non_retryable": True,
    "error": {"message": "<!channel> no such table"},
}
STEPS = [{"name": "load", "job": {"queue": "reports", "name": "load"}}]
MINUTE_MS = 60_000
CHRISTMAS_EVE_MS = 1_577_188_800_000
RUNS_IMPORT = {"schedule": "@manual", "flow": {"templateRef": {"name": "import"}}}


class Team:
    """A namespace whose notices go to a receiver."""

    def __init__(self, harness, directory):
        self.harness, self.directory, self.admin = harness, directory, Admin(harness.link._loopback)
        self.requests, self.response, self.gate = [], {}, asyncio.Event()
        self.gate.set()
        self.has_request = asyncio.Event()

    async def receive(self, request):
        authorization = request.headers.get("authorization")
        self.requests.append(
            SimpleNamespace(
                path=request.path, authorization=authorization, body=await request.json()
            )
        )
        self.has_request.set()
        await self.gate.wait()
        return web.Response(**self.response)

    @asynccontextmanager
    async def slow_request(self):
        """Send a notice, and delay the receiver's response until the block ends."""
        self.gate.clear()
        self.has_request.clear()
        sending = asyncio.create_task(self.harness.ctx.notices.send("shop"))
        await asyncio.wait_for(self.has_request.wait(), 60)
        yield
        self.gate.set()
        await sending

    async def set_broker_ready(self, *, ready):
        self.harness.pod_ready(ready=ready)
        await self.harness.converge("StatefulSet", "anvilmq")

    def restart(self, **settings):
        """Replace the notices' state with what a new operator reads from the API server."""
        ctx = self.harness.ctx
        settings = replace(ctx.settings, **{"notice_secret": str(self.directory)} | settings)
        ctx.notices = Notices(settings, ctx.kube, ctx.brokers, ctx.clock, ctx.telemetry)
        for (kind, _, _), body in self.harness.api.objects.items():
            if kind in model.KINDS:
                ctx.notices.observe(model.resource(kind, body))

    async def after(self, minutes):
        """Let time pass, and return the changes in the notice that is then sent."""
        self.harness.clock.advance(int(minutes * MINUTE_MS))
        before = len(self.requests)
        await self.harness.ctx.notices.send("shop")
        await self.harness.settle()
        changes = [
            change
            for request in self.requests[before:]
            for change in request.body.get("changes", ())
        ]
        return [(change["name"], change["reason"]) for change in changes]

    def last_line(self):
        return self.requests[-1].body["text"].splitlines()[-1]

    async def trigger(self, outcome, name="nightly", **fields):
        """Finish a run without letting the operator see it, and return its ID."""
        run = await self.admin.trigger_scheduler(TriggerSchedulerRequest(name=name, **fields))
        await work(self.admin, outcome)
        return run.flow_id or run.job_id

    async def check_health(self):
        await self.harness.reconciler.resync.check_health("shop")
        await self.harness.settle(within_s=600)

    async def tick(self, outcome, *names):
        for name in names or ["nightly"]:
            await self.trigger(outcome, name)
        await self.harness.reconciler.resync.sync_namespace("shop")
        await self.harness.settle(within_s=600)

    async def fail_flow_run(self, **spec):
        await self.harness.apply("FlowTemplate", make_graph(STEPS))
        await self.harness.apply(
            "FlowRun",
            {"metadata": {"name": "run-1"}, "spec": {"templateRef": {"name": "import"}} | spec},
        )
        await work(self.admin, FAIL)
        await poll(self.harness)

    async def request_test(self, value):
        broker = {
            "metadata": {"name": "default", "annotations": {"anvilmq.io/test-notice": value}},
            "spec": {},
        }
        await self.harness.apply("Broker", broker)

    def error(self):
        return self.harness.status("Broker", "default").get("notice", {}).get("error")


@pytest.fixture
async def team(harness, tmp_path):
    await harness.broker_ready()
    harness.clock.advance(10 * MINUTE_MS)
    await harness.apply("JobScheduler", make_scheduler(schedule="@manual"))
    team, app = Team(harness, tmp_path), web.Application()
    app.router.add_post("/{path:.*}", team.receive)
    async with TestServer(app, host="127.0.0.1") as server:
        team.port = server.port
        (tmp_path / "url").write_text(f"http://127.0.0.1:{server.port}{PATH}\n")
        (tmp_path / "authorization").write_text("Bearer of-the-chart")
        team.restart()
        with capture_logs() as logs:
            yield team
    assert "T0PSECRET" not in str(
        [logs, [body for key, body in harness.api.objects.items() if key[0] != "Secret"]]
    )


async def test_failing_schedule_gives_one_notice_and_a_lasting_recovery_gives_another(team):
    assert await team.after(1) == []
    await team.tick(FAIL)
    assert await team.after(0) == [("nightly", "RunFailed")]
    [request] = team.requests
    assert (request.path, request.authorization) == (PATH, "Bearer of-the-chart")
    (change,) = request.body["changes"]
    assert change["jobId"] == team.harness.status("JobScheduler", "nightly")["lastJobId"]
    assert request.body["text"].splitlines() == [
        "AnvilMQ in namespace `shop`:",
        (
            f"JobScheduler `nightly` is unhealthy (RunFailed). The run `{change['jobId']}` for {change['date']} failed. "
            "Run `kubectl describe jobscheduler nightly -n shop`."
        ),
    ]
    assert "channel" not in str(request.body)
    for outcome in FAIL, COMPLETE, FAIL, COMPLETE:
        await team.tick(outcome)
        team.restart()
        await team.check_health()
        assert await team.after(4) == []
    assert await team.after(1.1) == [("nightly", "Recovered")]
    team.restart()
    assert await team.after(10) == []


async def test_errors_are_included_only_on_request_and_never_in_the_text(team):
    team.restart(notice_errors=True)
    await team.tick(FAIL)
    await team.after(0)
    body = team.requests[0].body
    assert "no such table" in body["changes"][0]["error"]
    assert "channel" not in body["text"]


async def test_failure_that_ends_before_the_next_request_is_still_reported(team):
    await team.request_test("1")
    assert await team.after(0) == [("default", "Test")]
    await team.tick(FAIL)
    await team.tick(COMPLETE)
    assert (await team.after(0.9), await team.after(0.2)) == ([], [("nightly", "RunFailed")])


async def test_many_failures_share_one_request(team):
    names = [f"report-{number:02}" for number in range(23)]
    for name in names:
        await team.harness.apply("JobScheduler", make_scheduler(name, schedule="@manual"))
    await team.tick(FAIL, *names)
    assert await team.after(0) == [(name, "RunFailed") for name in names[:20]]
    body = team.requests[0].body
    assert body["omitted"] == 3
    assert len(body["text"]) <= 2_000
    assert team.last_line().startswith(
        f"There are {23 - body['text'].count('is unhealthy')} more changes."
    )
    team.restart()
    assert await team.after(2) == []


async def test_rejected_notices_are_visible_and_a_lasting_problem_survives_them_and_a_restart(team):
    team.response = {"status": 503, "text": PATH}
    await team.tick(FAIL)
    attempts = [minute for minute in range(13) if await team.after(1)]
    assert attempts == [0, 1, 3, 7, 12]
    assert team.error() == "the receiver responded with status 503"
    assert b'notices_failing{notice_namespace="shop"} 1' in team.harness.ctx.telemetry.text()
    team.restart()
    team.response = {}
    assert (await team.after(0), team.error()) == ([("nightly", "RunFailed")], None)
    assert b"notices_failing{" not in team.harness.ctx.telemetry.text()


async def test_stopped_broker_is_reported_once_and_its_schedulers_stay_silent(team):
    await team.harness.apply(
        "JobScheduler", make_scheduler(overdueAfterSeconds=1, schedule="* * * * *")
    )
    await team.set_broker_ready(ready=False)
    assert await team.after(4.9) == []
    await resync(team.harness)
    assert team.harness.conditions("JobScheduler", "nightly")["Overdue"] == "True/Overdue"
    assert [name for name, _ in await team.after(0.2)] == ["default"]
    assert await team.after(10) == []
    await team.set_broker_ready(ready=True)
    assert await team.after(1) == [("default", "Recovered")]


async def test_late_notice_says_that_an_outage_has_ended(team):
    team.response = {"status": 500}
    await team.set_broker_ready(ready=False)
    await team.after(6)
    assert team.last_line().startswith("Broker `default` is not ready")
    await team.set_broker_ready(ready=True)
    team.response = {}
    await team.after(2)
    assert team.last_line() == (
        "Broker `default` was not ready (PodNotReady). This problem has ended."
    )


async def test_late_notice_says_that_a_hold_has_ended(team):
    await team.tick(FAIL)
    await team.after(0)
    for held_at_ms in (1_000, 0):
        info = GetServerInfoResponse(version="1", restore_held_at_ms=held_at_ms)
        team.harness.link.responses["GetServerInfo"] = info
        await team.harness.broker_status()
    assert await team.after(1) == [("default", "RestoreHeld")]
    assert team.last_line() == (
        "Broker `default` was on hold after a restore (RestoreHeld). This problem has ended."
    )
    assert team.requests[-1].body["changes"][0]["hasEnded"] is True
    assert await team.after(1) == []


async def test_failed_flow_run_is_reported_once_and_outlives_its_ttl_until_then(team):
    team.response = {"status": 500}
    await team.fail_flow_run(ttlSecondsAfterFinished=0)
    assert await team.after(1) == [("run-1", "Failed")]
    await team.harness.converge(*RUN)
    team.response = {}
    await resync(team.harness)
    assert await team.after(1) == [("run-1", "Failed")]
    assert "notice" in team.harness.status(*RUN)
    team.restart()
    assert await team.after(1) == []
    await team.harness.converge(*RUN)
    assert ("FlowRun", "shop", "run-1") not in team.harness.api.objects


async def test_unsent_notice_delays_a_ttl_by_an_hour_at_most(team):
    team.response = {"status": 500}
    await team.fail_flow_run(ttlSecondsAfterFinished=0)
    for minutes, exists in (55, True), (6, False):
        await team.after(minutes)
        await team.harness.converge(*RUN)
        assert (("FlowRun", "shop", "run-1") in team.harness.api.objects) == exists


async def test_namespace_without_a_receiver_delays_no_ttl(team):
    team.restart(notice_secret="", notice_hosts=("hooks.test",))
    await team.fail_flow_run(ttlSecondsAfterFinished=0)
    assert await team.after(1) == []
    await team.harness.converge(*RUN)
    assert ("FlowRun", "shop", "run-1") not in team.harness.api.objects


@pytest.mark.parametrize(("minutes", "expected"), [(55, [("run-1", "Failed")]), (61, [])])
async def test_turning_notices_on_reports_only_recent_runs(team, minutes, expected):
    team.restart(notice_secret="")
    await team.fail_flow_run()
    assert await team.after(minutes) == []
    team.restart()
    assert await team.after(0) == expected


async def test_template_reports_the_failed_runs_that_nothing_else_started(team):
    async def fail_runs(count):
        for _ in range(count):
            run = await team.admin.run_flow_template(RunFlowTemplateRequest(template="import"))
            await work(team.admin, FAIL)
        await resync(team.harness)
        return run.flow_id

    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    spec = {"schedule": "@manual", "flow": {"templateRef": {"name": "import"}}}
    await team.harness.apply("JobScheduler", {"metadata": {"name": "nightly"}, "spec": spec})
    await team.tick(FAIL)
    assert await team.after(1) == [("nightly", "RunFailed")]
    for count in 2, 3:
        flow_id = await fail_runs(count)
        assert await team.after(1) == [("import", "child_failed")]
        assert team.last_line() == (
            f"FlowTemplate `import` has {count} new failed runs (child_failed). "
            f"The run `{flow_id}` failed at step `load`. Run `kubectl anvilmq flow get {flow_id} -n shop`."
        )
        team.restart()
        await resync(team.harness)
        assert await team.after(1) == []


@pytest.mark.parametrize(
    ("hosts", "url", "paths", "error"),
    [
        (("localhost",), "http://LOCALHOST:{}/own", ["/own"], None),
        ((), "http://localhost:{}/own", [PATH], None),
        (
            ("*.localhost",),
            "http://localhost:{}/own",
            [],
            "is not in the chart's notices.allowedHosts",
        ),
        (
            ("localhost",),
            "http://localhost@127.0.0.1:{}/own",
            [],
            "is not in the chart's notices.allowedHosts",
        ),
        (
            ("localhost",),
            "http://127.0.0.1:{}/own#@localhost/",
            [],
            "is not in the chart's notices.allowedHosts",
        ),
        (("localhost",), "localhost:{}/T0PSECRET", [], "have an HTTP or HTTPS URL"),
        (("localhost",), "https://localhost:{}/T0PSECRET", [], "TLS"),
    ],
)
async def test_namespace_can_use_only_an_allowed_host(team, hosts, url, paths, error):
    team.restart(notice_hosts=hosts)
    team.harness.api.put(
        "Secret",
        {"metadata": {"name": "anvilmq-notices"}, "data": encoded({"url": url.format(team.port)})},
    )
    await team.request_test("1")
    await team.after(0)
    assert [(one.path, one.authorization is not None) for one in team.requests] == [
        (one, one == PATH) for one in paths
    ]
    assert error in team.error() if error else team.error() is None
    assert any(call.name == "anvilmq-notices" for call in team.harness.api.calls) == bool(hosts)


async def test_redirect_is_not_followed(team):
    team.response = {"status": 307, "headers": {"location": "/elsewhere"}}
    await team.request_test("1")
    await team.after(0)
    assert [request.path for request in team.requests] == [PATH]
    assert "redirects are not followed" in team.error()


async def test_test_notice_says_if_there_is_no_receiver(team):
    team.restart(notice_secret="")
    await team.request_test("1")
    await team.after(0)
    assert team.error() == (
        "no receiver is configured; create a Secret with the key url in the operator's namespace, "
        "and name it in the chart's notices.secretName; if you installed install.yaml, apply the "
        "output of `helm template anvilmq ./anvilmq-chart-*.tgz --namespace anvilmq-system "
        "--set notices.secretName=NAME`"
    )


async def test_removing_the_annotation_withdraws_a_test_notice_that_cannot_be_sent(team):
    team.restart(notice_secret="")
    await team.request_test("1")
    await team.after(0)
    assert team.error().startswith("no receiver is configured")
    await team.request_test("")
    await team.after(10)
    assert not team.error()


async def test_slow_receiver_delays_no_reconciliation(team):
    await team.tick(FAIL)
    async with team.slow_request():
        await team.harness.apply("JobScheduler", make_scheduler("other"))
        assert team.harness.reason("JobScheduler", "other") == "Applied"


async def test_failure_that_reaches_the_status_during_its_notice_is_not_repeated(team):
    await team.trigger(FAIL)
    team.harness.clock.advance(1_500)
    await team.harness.reconciler.resync.check_health("shop")
    async with team.slow_request():
        await team.harness.settle(within_s=600)
        assert (
            team.harness.conditions("JobScheduler", "nightly")["RunsHealthy"] == "False/RunFailed"
        )
    assert [change["reason"] for change in team.requests[0].body["changes"]] == ["RunFailed"]
    assert await team.after(2) == []


async def test_test_notice_is_not_repeated_if_the_broker_stops_meanwhile(team):
    await team.request_test("1")
    async with team.slow_request():
        await team.set_broker_ready(ready=False)
    assert await team.after(2) == []


async def test_outage_that_changes_its_reason_during_its_notice_is_not_repeated(team):
    await team.set_broker_ready(ready=False)
    team.harness.clock.advance(6 * MINUTE_MS)
    async with team.slow_request():
        broker = copy.deepcopy(team.harness.api.objects["Broker", "shop", "default"])
        conditions.find(broker["status"], "Ready")["reason"] = "BrokerUpgrading"
        team.harness.ctx.notices.observe(model.resource("Broker", broker))
    assert await team.after(2) == []


async def test_other_news_during_a_notice_gets_the_next_one(team):
    await team.request_test("1")
    async with team.slow_request():
        await team.request_test("2")
        await team.tick(FAIL)
    assert sorted(await team.after(2)) == [("default", "Test"), ("nightly", "RunFailed")]


async def test_failure_between_two_successes_is_reported_once_even_across_a_restart(team):
    await team.trigger(COMPLETE)
    job_id = await team.trigger(FAIL)
    await team.trigger(COMPLETE)
    team.restart()
    await team.check_health()
    assert await team.after(0) == [("nightly", "RunFailed")]
    assert team.last_line().endswith(f"Run `kubectl anvilmq job get {job_id} -n shop`.")
    assert await team.after(4) == []
    assert await team.after(1.1) == [("nightly", "Recovered")]
    team.restart()
    await team.check_health()
    assert await team.after(10) == []


@pytest.mark.parametrize("restarts_operator", [False, True])
@pytest.mark.parametrize("shown", ["NoResult", "RunSucceeded", "RunCancelled"])
async def test_failure_that_the_status_does_not_show_yet_is_not_a_recovery(
    team, shown, restarts_operator
):
    if shown != "NoResult":
        await team.tick(COMPLETE)
    if shown == "RunCancelled":
        run = await team.admin.trigger_scheduler(TriggerSchedulerRequest(name="nightly"))
        await team.admin.cancel_job(CancelJobRequest(job_id=run.job_id))
        await team.check_health()
    await team.trigger(FAIL)
    # The operator learns of the failure, but the status waits for its turn to be written.
    await team.harness.reconciler.resync.check_health("shop")
    await team.harness.ctx.notices.send("shop")
    assert "(RunFailed)" in team.last_line()
    assert team.harness.conditions("JobScheduler", "nightly")["RunsHealthy"].endswith(shown)

    if restarts_operator:
        team.restart()
    team.harness.clock.advance(6 * MINUTE_MS)
    await team.harness.ctx.notices.send("shop")
    assert len(team.requests) == 1, team.last_line()

    await team.check_health()
    assert team.harness.conditions("JobScheduler", "nightly")["RunsHealthy"] == "False/RunFailed"
    assert await team.after(6) == []
    await team.tick(COMPLETE)
    assert await team.after(5.1) == [("nightly", "Recovered")]


async def test_scheduler_whose_results_are_lost_recovers_only_with_a_success(team):
    await team.tick(FAIL)
    assert await team.after(0) == [("nightly", "RunFailed")]
    owner = (await team.admin.get_scheduler(GetSchedulerRequest(name="nightly"))).scheduler.owner
    await team.admin.delete_scheduler(DeleteSchedulerRequest(name="nightly", owner=owner))
    await resync(team.harness)
    await team.check_health()
    assert team.harness.conditions("JobScheduler", "nightly")["RunsHealthy"] == "Unknown/NoResult"
    assert await team.after(10) == []
    await team.tick(COMPLETE)
    assert await team.after(5.1) == [("nightly", "Recovered")]


async def test_each_stopped_repair_is_reported_once(team):
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    await team.harness.apply("JobScheduler", {"metadata": {"name": "nightly"}, "spec": RUNS_IMPORT})
    await team.trigger(FAIL, tick_at_ms=CHRISTMAS_EVE_MS)
    for count in (1, 2):
        await team.admin.repair_scheduler(RepairSchedulerRequest(name="nightly"))
        await team.after(1)
        await work(team.admin, FAIL)
        for _ in range(3):
            await team.after(60)
            await team.check_health()
        team.restart()
        await team.after(60)
        texts = [
            request.body["text"]
            for request in team.requests
            if "(RepairStopped)" in request.body["text"]
        ]
        assert len(texts) == count
    assert texts[-1].splitlines()[-1] == (
        "JobScheduler `nightly` has a repair that stopped before every tick was done (RepairStopped). "
        "Run `kubectl anvilmq schedule get nightly -n shop`."
    )


async def test_failed_backfill_names_its_day_and_step_and_never_counts_as_recovered(team):
    team.restart(
        notice_cluster="eu-prod", notice_dashboard_url="https://{namespace}.example.com/jobs-ui/"
    )
    inner = make_graph(STEPS) | {"metadata": {"name": "inner"}}
    await team.harness.apply("FlowTemplate", inner)
    steps = [{"name": "each", "forEach": ["<!channel>"], "template": {"name": "inner"}}]
    await team.harness.apply("FlowTemplate", make_graph(steps))
    await team.harness.apply("JobScheduler", {"metadata": {"name": "nightly"}, "spec": RUNS_IMPORT})
    flow_id = await team.trigger(FAIL, tick_at_ms=CHRISTMAS_EVE_MS)
    await team.check_health()
    assert await team.after(0) == [("nightly", "BackfillFailed")]
    assert team.requests[0].body["text"].splitlines() == [
        "AnvilMQ in namespace `shop` of cluster `eu-prod`:",
        (
            f"JobScheduler `nightly` has a failed run (BackfillFailed). The run `{flow_id}` for 2019-12-24 failed at step "
            f"`each.0.load`. https://shop.example.com/jobs-ui/flows/{flow_id}"
        ),
    ]
    team.restart()
    await team.check_health()
    assert await team.after(10) == []


async def test_work_with_a_misspelled_template_is_reported_after_the_settling_time(team):
    await team.harness.apply("JobScheduler", {"metadata": {"name": "daily"}, "spec": RUNS_IMPORT})
    await team.harness.apply(
        "FlowRun", {"metadata": {"name": "run-1"}, "spec": RUNS_IMPORT["flow"]}
    )
    assert await team.after(4.9) == []
    assert await team.after(0.2) == [("run-1", "TemplateNotReady"), ("daily", "TemplateNotReady")]
    team.restart()
    assert await team.after(10) == []
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    await resync(team.harness)
    await work(team.admin, COMPLETE)
    assert await team.after(1) == [("run-1", "Recovered")]
    assert await team.after(5) == [("daily", "Recovered")]


@pytest.mark.parametrize("restarts_operator", [False, True])
async def test_wait_of_a_long_run_is_timed_from_its_start(team, restarts_operator):
    steps = [{"name": "load", "job": {"queue": "reports", "name": "load", "delaySeconds": 7_200}}]
    await team.harness.apply("FlowTemplate", make_graph(steps))
    await team.harness.apply(
        "FlowRun", {"metadata": {"name": "run-1"}, "spec": RUNS_IMPORT["flow"]}
    )
    assert await team.after(30) == []
    team.harness.link.is_down = True
    await poll(team.harness)
    if restarts_operator:
        team.restart()
    assert await team.after(4.9) == []
    assert await team.after(0.2) == [("run-1", "BrokerNotReady")]


@pytest.mark.parametrize("kind", ["FlowRun", "FlowTemplate"])
@pytest.mark.parametrize("outcome", [COMPLETE, FAIL, None], ids=["completes", "fails", "cancelled"])
async def test_stuck_run_that_fails_or_is_cancelled_has_not_recovered(team, kind, outcome):
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    if kind == "FlowRun":
        await team.harness.apply(kind, {"metadata": {"name": "run-1"}, "spec": RUNS_IMPORT["flow"]})
        flow_id = team.harness.status(*RUN)["flowId"]
    else:
        request = RunFlowTemplateRequest(template="import")
        flow_id = (await team.admin.run_flow_template(request)).flow_id
    assert await team.after(1) == []
    assert [reason for _, reason in await team.after(5)] == ["NoWorker"]

    if outcome is None:
        await team.admin.cancel_flow(CancelFlowRequest(flow_id=flow_id))
    else:
        await work(team.admin, outcome)
    changes = await team.after(1)  # The statuses do not show the outcome yet.
    await team.harness.reconciler.poller.poll()
    await resync(team.harness)
    team.restart()
    await team.check_health()
    changes += await team.after(1)

    is_recovery = [reason == "Recovered" for _, reason in changes]
    assert is_recovery == ([] if outcome is None else [outcome is COMPLETE])


async def test_runs_without_a_worker_are_reported_under_whatever_started_them(team):
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    await team.harness.apply(
        "FlowRun", {"metadata": {"name": "run-1"}, "spec": RUNS_IMPORT["flow"]}
    )
    direct = await team.admin.run_flow_template(RunFlowTemplateRequest(template="import"))
    assert await team.after(0) == []
    assert await team.after(4) == []
    assert await team.after(1.1) == [("run-1", "NoWorker"), ("import", "NoWorker")]
    assert f"The run `{direct.flow_id}` cannot progress." in team.last_line()
    team.restart()
    assert await team.after(1) == []
    assert await team.after(6) == []
    for _ in range(2):
        await work(team.admin, COMPLETE)
    assert await team.after(1) == [("run-1", "Recovered"), ("import", "Recovered")]


async def test_runs_with_a_pod_that_cannot_start_are_reported_without_the_cause_in_the_text(team):
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    await team.harness.apply(
        "FlowRun", {"metadata": {"name": "run-1"}, "spec": RUNS_IMPORT["flow"]}
    )
    direct = await team.admin.run_flow_template(RunFlowTemplateRequest(template="import"))
    claim = ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["reports"], max_jobs=2, lease_ms=10 * MINUTE_MS
    )
    deliveries = (await team.admin.claim_jobs(claim)).deliveries
    blocked = {"reason": "PodNotStarting", "message": "<!channel> no such image"}
    for job in deliveries:
        report = ReportProgressRequest(
            job_id=job.job_id, lease_token=job.lease_token, blocked=blocked
        )
        await team.admin.report_progress(report)
    assert await team.after(0) == []
    assert await team.after(4) == []
    assert await team.after(1.1) == [("run-1", "RunBlocked"), ("import", "RunBlocked")]
    assert f"The run `{direct.flow_id}` cannot progress." in team.last_line()
    assert "no such image" not in str(team.requests[-1].body)


async def test_lasting_hazard_does_not_hide_a_later_failure(team):
    team.harness.api.put(
        "CronJob", {"metadata": {"name": "nightly"}, "spec": {"schedule": "0 0 * * *"}}
    )
    imported = make_scheduler(schedule="0 0 1 1 *")
    await team.harness.apply("JobScheduler", imported)
    await team.tick(COMPLETE)
    assert await team.after(0) == [("nightly", "CronJobActive")]
    for _ in range(3):
        await team.tick(FAIL)
        assert await team.after(1) == [("nightly", "RunFailed")]
        await team.tick(COMPLETE)
        assert await team.after(6) == []


async def test_lasting_problem_is_repeated_at_the_chosen_interval(team):
    await team.tick(FAIL)
    assert await team.after(0) == [("nightly", "RunFailed")]
    for _ in range(2):
        team.restart(notice_repeat_seconds=3_600)
        assert await team.after(59) == []
        assert await team.after(1.1) == [("nightly", "RunFailed")]
        assert "is still unhealthy (RunFailed)" in team.last_line()
    await team.tick(COMPLETE)
    assert await team.after(61) == [("nightly", "Recovered")]
    assert await team.after(61) == []


async def test_one_kind_does_not_crowd_out_another(team):
    for number in range(21):
        body = {"metadata": {"name": f"run-{number}"}, "spec": RUNS_IMPORT["flow"]}
        await team.harness.apply("FlowRun", body)
    await team.tick(FAIL)
    await team.after(5.1)
    assert "JobScheduler `nightly`" in team.requests[0].body["text"]


async def test_flow_run_with_a_ttl_points_to_its_flow(team):
    await team.fail_flow_run(ttlSecondsAfterFinished=0)
    flow_id = team.harness.status(*RUN)["flowId"]
    await team.after(0)
    assert team.last_line() == (
        f"FlowRun `run-1` has failed (Failed). The run `{flow_id}` failed at step `load`. "
        f"Run `kubectl anvilmq flow get {flow_id} -n shop`."
    )


async def test_text_format_has_no_other_field_and_no_error(team):
    (team.directory / "format").write_text("text\n")
    team.restart(notice_errors=True)
    await team.tick(FAIL)
    await team.after(0)
    assert list(team.requests[0].body) == ["text"]
    assert "channel" not in team.requests[0].body["text"]


async def test_teams_format_is_an_adaptive_card(team):
    (team.directory / "format").write_text("teams")
    team.restart(notice_errors=True, notice_dashboard_url="https://jobs.example.com")
    await team.fail_flow_run()
    flow_id = team.harness.status(*RUN)["flowId"]
    await team.after(0)
    body = team.requests[0].body
    (attachment,) = body["attachments"]
    assert body["type"] == "message"
    assert attachment["contentType"] == "application/vnd.microsoft.card.adaptive"
    assert [block["text"] for block in attachment["content"]["body"]] == [
        "AnvilMQ in namespace shop:",
        (
            f"FlowRun run-1 has failed (Failed). The run {flow_id} failed at step load. "
            f"[Open the run](https://jobs.example.com/flows/{flow_id})"
        ),
    ]


async def test_unknown_format_is_shown_in_the_status(team):
    (team.directory / "format").write_text("slack")
    await team.request_test("1")
    await team.after(0)
    assert team.error() == "the key format of the chart's Secret must be one of json, text, teams"


@pytest.mark.parametrize(
    ("header", "quiet_minutes"),
    [("900", 14), ("date", 14), ("99999999", 59), ("soon", 0), ("-5", 0), ("nan", 0)],
)
async def test_retry_after_is_honoured(team, header, quiet_minutes):
    if header == "date":
        header = formatdate(team.harness.clock.wall_ms() / 1_000 + 900, usegmt=True)
    team.response = {"status": 429, "headers": {"Retry-After": header}}
    await team.tick(FAIL)
    await team.after(0)
    team.response = {}
    assert await team.after(quiet_minutes) == []
    assert await team.after(2.1) == [("nightly", "RunFailed")]


async def test_namespaces_take_turns_at_a_shared_receiver(team, monkeypatch):
    waits = []

    async def sleep(seconds):
        waits.append(seconds)

    monkeypatch.setattr(receivers, "asyncio", SimpleNamespace(sleep=sleep))
    sender = receivers.Sender(team.harness.clock, interval_s=60)
    for path in ("shared", "shared", "own", "shared"):
        await sender.post(
            Receiver(URL(f"http://127.0.0.1:{team.port}/{path}"), "", Format.TEXT), {}
        )
    assert waits == [0, 1, 0, 2]


@pytest.mark.parametrize(
    "error", [errors.Unavailable("down", outcome="not_sent"), KubeError(503, "Unavailable", "down")]
)
async def test_notice_is_sent_without_details_if_the_broker_cannot_be_called(
    team, monkeypatch, error
):
    async def call(*_):
        raise error

    await team.fail_flow_run()
    monkeypatch.setattr(team.harness.ctx.brokers, "call", call)
    await team.harness.ctx.notices.send("shop")
    assert f"The run `{team.harness.status(*RUN)['flowId']}` failed. Run" in team.last_line()


async def test_failed_trial_of_a_runner_is_reported_once(team):
    def fail(cause):
        condition = {
            "type": "UpToDate",
            "status": "False",
            "reason": "UpgradeFailed",
            "message": cause,
        }
        pool["status"] |= {
            "conditions": [condition | {"lastTransitionTime": "2020-01-01T00:00:00Z"}]
        }
        team.restart()

    team.harness.api.put(
        "WorkerPool", {"metadata": {"name": "anvilmq-runner"}, "spec": {}, "status": {}}
    )
    pool = team.harness.api.get("WorkerPool", "anvilmq-runner")
    fail("pod one was OOMKilled")
    assert await team.after(0) == [("anvilmq-runner", "UpgradeFailed")]
    assert team.last_line() == (
        "WorkerPool `anvilmq-runner` has failed its upgrade (UpgradeFailed). "
        "The runner has returned to what it had, and no other runner is upgraded. "
        "Run `kubectl describe workerpool anvilmq-runner -n shop`."
    )
    team.restart()
    assert await team.after(10) == []
    pool = team.harness.api.get("WorkerPool", "anvilmq-runner")
    fail("pod two was OOMKilled")
    assert await team.after(10) == [("anvilmq-runner", "UpgradeFailed")]


async def test_notice_says_when_the_files_of_a_failed_run_expire(team):
    await team.harness.apply("FlowTemplate", make_graph(STEPS))
    run = await team.admin.run_flow_template(RunFlowTemplateRequest(template="import"))
    await Shop(team.admin).record_workspace(run.flow_id, keep_failed_s=7_200)
    await work(team.admin, FAIL)
    await resync(team.harness)
    assert await team.after(1) == [("import", "child_failed")]
    failed = (await team.admin.get_job(GetJobRequest(job_id=run.flow_id))).job
    expiry = datetime.fromtimestamp(failed.finished_at_ms // 1_000 + 7_200, UTC)
    assert f"at step `load`. Its files expire at {expiry:%Y-%m-%dT%H:%M:%SZ}." in team.last_line()


async def minutes_of(team, count):
    """Return the changes that are sent while the operator checks once a minute."""
    return [change for _ in range(count) for change in await team.after(1)]


async def test_failed_job_in_an_ordinary_queue_is_reported_once_across_restarts(team):
    job_id = await Shop(team.admin).add_failed("payouts", error="Error: <!channel>")
    assert await minutes_of(team, 2) == [("payouts", "FailedJobs")]
    assert "`kubectl anvilmq job retry --queue payouts -n shop`" in team.last_line()
    assert "channel" not in str(team.requests[0].body)
    team.restart()
    assert await minutes_of(team, 70) == []
    await team.admin.delete_job(DeleteJobRequest(job_id=job_id))
    team.restart()
    assert await minutes_of(team, 7) == [("payouts", "Recovered")]
    assert "problems" not in team.harness.status("Broker", "default").get("notice", {})


async def test_scheduler_in_code_is_reported_beside_a_resource_and_neither_twice(team):
    await Shop(team.admin).schedule("in-code", "reports", "@manual")
    await team.tick(FAIL, "nightly", "in-code")
    assert await minutes_of(team, 70) == [("nightly", "RunFailed"), ("in-code", "RunFailed")]
    kinds = [change["kind"] for change in team.requests[0].body["changes"]]
    assert kinds == ["JobScheduler", "Scheduler"]


async def test_missing_worker_of_a_resource_is_not_also_reported_for_its_queue(team):
    await team.admin.trigger_scheduler(TriggerSchedulerRequest(name="nightly"))
    await Shop(team.admin).add("mail")
    await team.check_health()
    assert await minutes_of(team, 30) == [("nightly", "NoWorker"), ("mail", "NoWorker")]


async def test_failed_flow_run_is_not_also_reported_for_its_queue(team):
    await team.fail_flow_run()
    assert await minutes_of(team, 30) == [("run-1", "Failed")]


async def test_setting_limits_notices_to_resources(team):
    team.restart(notice_problems=False)
    await Shop(team.admin).add_failed("payouts")
    await team.tick(FAIL)
    assert await minutes_of(team, 10) == [("nightly", "RunFailed")]
    assert "GetStorageInfo" not in team.harness.link.calls


async def test_idle_broker_is_read_once_in_five_minutes(team):
    team.harness.link.calls.clear()
    assert await minutes_of(team, 20) == []
    assert team.harness.link.calls.count("ListSchedulers") == 4
    await Shop(team.admin).add_failed("payouts")
    assert await minutes_of(team, 5) == [("payouts", "FailedJobs")]


async def test_overdue_notice_keeps_the_punctuation_of_its_advice(team):
    await Shop(team.admin).schedule("import", "imports", "* * * * *")
    waits = {"schedule": "0 2 * * *", "after": [{"scheduler": "import"}], "overdueAfterSeconds": 60}
    await team.harness.apply("JobScheduler", make_scheduler(**waits))
    tick_at_ms = (await team.harness.scheduler("nightly")).next_tick_at_ms
    team.harness.clock.advance(tick_at_ms - team.harness.clock.wall_ms())
    await team.check_health()
    team.harness.clock.advance(2 * MINUTE_MS)
    await team.check_health()
    assert ("nightly", "Overdue") in await team.after(0)
    assert " ticks of import; use require: Latest." in team.requests[-1].body["text"]


async def test_overdue_notice_names_the_awaited_tick(team):
    await Shop(team.admin).schedule("import", "imports", "0 6 * * *")
    waits = {"schedule": "0 2 * * *", "after": [{"scheduler": "import"}], "overdueAfterSeconds": 60}
    await team.harness.apply("JobScheduler", make_scheduler(**waits))
    tick_at_ms = (await team.harness.scheduler("nightly")).next_tick_at_ms
    team.harness.clock.advance(tick_at_ms - team.harness.clock.wall_ms())
    await team.check_health()
    team.harness.clock.advance(2 * MINUTE_MS)
    await team.check_health()
    assert ("nightly", "Overdue") in await team.after(0)
    assert "It waits for the tick of import at " in team.requests[-1].body["text"]


async def test_hold_is_reported_once_and_so_is_its_end(team):
    info = await team.admin.get_server_info(GetServerInfoRequest())
    info.restore_held_at_ms = info.now_at_ms
    team.harness.link.responses["GetServerInfo"] = info
    await team.harness.converge("Broker", "default")
    assert await minutes_of(team, 10) == [("default", "RestoreHeld")]
    await team.check_health()
    assert "on hold after a restore" in team.harness.status("JobScheduler", "nightly")["problem"]
    del team.harness.link.responses["GetServerInfo"]
    await team.harness.converge("Broker", "default")
    assert await minutes_of(team, 10) == [("default", "Recovered")]
    await team.check_health()
    assert "problem" not in team.harness.status("JobScheduler", "nightly")
