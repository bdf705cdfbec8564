"""Signing in, scopes, and the checks on each request."""

import pytest
from starlette.applications import Starlette

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from anvilmq_dashboard.actions.single import ACTIONS
from anvilmq_dashboard.web import sessions
from anvilmq_proto.v1 import job_service_pb2 as job_api
from anvilmq_proto.v1 import scheduler_service_pb2 as scheduler_api
from tests.e2e.grpc.serving import serving
from tests.support.dashboard_site import http_client, text_of
from tests.unit.dashboard.forms import actions_of


async def test_signing_in_returns_to_the_requested_page(site):
    site.http.cookies.clear()
    form = (await site.http.get("/jobs?state=failed")).headers["location"]
    assert "Broker token" in await site.read(form)
    response = await site.http.post(form, data={"token": " viewer-token\n"})
    assert response.headers["location"] == "/jobs?state=failed"
    assert "HttpOnly" in response.headers["set-cookie"]
    assert "viewer-token" not in response.headers["set-cookie"]
    assert "viewer (read-only)" in await site.read("/")


async def test_signing_in_redirects_only_within_the_dashboard(site):
    for destination in ("//other.test", "/\\other.test", "https://other.test", "/\t/other.test"):
        assert (await site.sign_in(params={"next": destination})).headers["location"] == "/"


async def test_unusable_tokens_are_explained(site):
    for user, message in {
        "wrong": "not valid",
        "é\n": "not valid",
        "producer": "not have the read scope",
        "x" * 7_000: "too long",
    }.items():
        response = await site.sign_in(user)
        assert message in text_of(response)
        assert "set-cookie" not in response.headers


async def test_signing_out_invalidates_the_cookie(site):
    cookies = dict(site.http.cookies)
    await site.http.post("/logout")
    site.http.cookies.update(cookies)
    assert (await site.http.get("/")).headers["location"] == "/login?expired=1"


async def test_revoking_a_token_ends_its_session(site):
    site.callers.clear()
    assert (await site.http.get("/")).headers["location"] == "/login?expired=1"


async def test_sessions_expire(site, monkeypatch):
    monkeypatch.setattr(sessions, "LIFETIME_S", 0)
    await site.sign_in()
    assert (await site.http.get("/")).headers["location"] == "/login?expired=1"
    assert "Your session has ended" in await site.read("/login?expired=1")


async def test_session_limit_evicts_the_user_with_the_most_sessions(site, monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", 2)
    cookies = [dict(site.http.cookies)]
    for _ in range(2):
        site.http.cookies.clear()
        cookies.append(dict((await site.sign_in("viewer")).cookies))
    for cookie, status in zip(cookies, (200, 303, 200), strict=True):
        site.http.cookies = cookie
        assert (await site.http.get("/")).status_code == status


async def test_read_only_token_cannot_perform_any_action(site):
    job_id = await site.halt_group("billing", "customer")
    await site.schedule("report", "billing")
    targets = {
        "job": job_id,
        "flow": await site.add_failed_flow(1, 2),
        "step": f"{await site.add_graph()}&signal=approve",
        "queue": "billing",
        "group": "customer",
        "scheduler": "report",
        "repair": "report",
    }
    paths = [
        f"/actions/{name}?id={targets[name.split('-')[1]]}" for name in (*ACTIONS, "run-scheduler")
    ]
    paths[paths.index(f"/actions/skip-job?id={job_id}")] = "/actions/skip-job?id=customer"
    paths += [
        f"/bulk/{name}?state=failed"
        for name in ("job/retry", "job/delete", "queue/pause", "group/resume")
    ]
    before = await site.admin.list_jobs(job_api.ListJobsRequest())
    await site.sign_in("viewer")
    for path in paths:
        response = await site.http.post(f"{path}&queue=billing")
        if response.status_code == 200:
            response = await site.http.post(actions_of(response)[0])
        assert response.status_code == 403, path
    assert await site.admin.list_jobs(job_api.ListJobsRequest()) == before


async def test_token_sees_only_its_queues(site):
    await site.schedule("digest", "payroll")
    hidden = (
        await site.admin.trigger_scheduler(scheduler_api.TriggerSchedulerRequest(name="digest"))
    ).job_id
    await site.work("payroll", error="Timeout: no response")
    await site.schedule("digest", "mail")
    await site.add_failed("mail")
    await site.sign_in("mailer")
    for path in (
        "/",
        "/queues",
        "/jobs",
        "/jobs?state=failed",
        "/workers",
        "/scheduler?name=digest",
    ):
        text = await site.read(path)
        assert " mail " in text
        assert "payroll" not in text
    assert (await site.http.get(f"/jobs/{hidden}/payload")).status_code == 403


async def test_actions_require_a_post_from_the_same_origin(site):
    await site.add("mail")
    path = "/actions/pause-queue?id=mail"
    del site.http.headers["origin"]
    for headers in (
        {},
        {"origin": "null"},
        {"origin": "http://127.0.0.1"},
        {"sec-fetch-site": "same-site"},
    ):
        assert (await site.http.post(path, headers=headers)).status_code == 403
        assert (await site.sign_in(headers=headers)).status_code == 403
    assert (await site.http.get(path)).status_code == 405
    assert not (await site.queue("mail")).config.paused


async def test_only_allowed_hosts_are_served(site):
    for host, status in {
        "localhost:1": 200,
        "[::1]:1": 200,
        "Jobs.shop.test": 200,
        "other.test": 400,
        "a/.shop.test": 400,
    }.items():
        response = await site.http.get("/login", headers={"host": host})
        assert response.status_code == status, host
        assert "default-src 'none'" in response.headers["content-security-policy"]
        assert (await site.http.get("/healthz", headers={"host": host})).status_code == 200


async def test_cookie_is_secure_behind_an_https_proxy(site):
    response = await site.sign_in(
        headers={"host": "jobs.shop.test", "origin": "https://jobs.shop.test"}
    )
    assert "Secure" in response.headers["set-cookie"]


async def test_own_token_is_available_only_through_the_printed_link(site):
    assert (await site.http.get("/login?key=")).status_code == 401
    async with (
        server.serve(server.listen(port=0), site.settings) as link,
        http_client(link) as http,
    ):
        assert (await http.get("/")).status_code == 303
        assert (await http.get("/login?key=é")).status_code == 401
        assert (await http.post("/login", data={"token": ""})).status_code == 401
        assert "admin Sign out" in text_of(await http.get(link, follow_redirects=True))


async def test_instrumentation_does_not_see_the_key_of_the_printed_link(site, monkeypatch):
    queries = []

    class Instrumented(Starlette):
        """Like OpenTelemetry's replacement for the class, this records each request's query."""

        async def __call__(self, scope, receive, send):
            queries.append(scope["query_string"])
            await super().__call__(scope, receive, send)

    monkeypatch.setattr("anvilmq_dashboard.app.Starlette", Instrumented)
    async with (
        server.serve(server.listen(port=0), site.settings) as link,
        http_client(link) as http,
    ):
        response = await http.get(f"{link}&next=/jobs")
    assert response.headers["location"] == "/jobs"
    assert queries == [b"next=%2Fjobs"]


@pytest.mark.parametrize(("allow_anonymous", "status"), [(False, 403), (True, 200)])
async def test_broker_without_tokens_is_shared_only_on_request(allow_anonymous, status):
    async with serving() as broker:
        settings = Settings(broker.address, token="unused")
        async with (
            server.serve(server.listen("::", 0), settings, allow_anonymous=allow_anonymous) as url,
            http_client(url) as http,
        ):
            assert "key" not in url
            assert (await http.get("/")).status_code == status
            assert (
                await http.post("/login", data={"token": "any"}, follow_redirects=True)
            ).status_code == status
