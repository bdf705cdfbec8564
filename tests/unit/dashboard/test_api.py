"""The HTTP API, on a real server and a broker that requires tokens."""

import asyncio
import ipaddress
import json
import re
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import ANY

import httpx
import pytest
import uvicorn.config

from anvilmq._transport.settings import Settings
from anvilmq_dashboard import server
from anvilmq_dashboard.api import app
from anvilmq_dashboard.api.operations import OPERATIONS
from anvilmq_dashboard.web import shutdown
from anvilmq_dashboard.web.proxy import TrustedProxy
from anvilmq_proto.v1 import queue_service_pb2, types_pb2, worker_service_pb2
from anvilmq_proto.v1.job_service_pb2 import AddJobRequest, ListJobsRequest
from anvilmq_proto.v1.scheduler_service_pb2 import UpsertSchedulerRequest
from tests.e2e.grpc.serving import serving
from tests.support.broker_process import free_ports
from tests.support.dashboard_site import api_client
from tests.support.sample_shop import spec
from tests.support.waiting import until
from tests.unit.dashboard import forms

GUIDE = Path(__file__).parents[3] / "docs/howto/http.md"
ADD = "queues/mail/jobs/send"
RUN = "templates/import/runs"
JSON = {"content-type": "application/json"}


@pytest.fixture
async def api(site):
    parameters = [
        {"name": "event", "type": "PARAMETER_TYPE_OBJECT", "default_json": "{}"},
        {"name": "text", "default_json": '""'},
        {"name": "limit", "type": "PARAMETER_TYPE_INTEGER", "default_json": "1"},
    ]
    data = b'["$(params.event)", "$(params.text)", "$(params.limit)"]'
    steps = [{"name": "load", "job": spec("imports", data=data)}, {"name": "review", "signal": {}}]
    await site.store_template("import", {"graph": {"steps": steps}}, parameters=parameters)
    async with api_client(site.url, "producer-token") as client:
        yield client


async def jobs(site):
    return (await site.admin.list_jobs(ListJobsRequest(page_size=1000))).jobs


async def settle(site, queue, outcome="COMPLETE", **fields):
    [job] = await site.claim(queue)
    await forms.settle(site, job, outcome, **fields)
    return job


def problem(response):
    assert response.headers["content-type"] == "application/problem+json"
    assert response.json()["status"] == response.status_code
    return response.status_code, response.json()["reason"]


async def test_job_is_added_with_its_options(site, api):
    response = await api.post(
        "queues/mail/jobs/send/ü?delay=1h&group=ada&priority=7", content=b'{"n": 1.10}'
    )
    job = await site.job(response.json()["id"])
    assert (response.status_code, response.headers["location"]) == (
        202,
        f"/api/v1/jobs/{job.job_id}",
    )
    assert (job.queue, job.name, job.data, job.group_id, job.priority) == (
        "mail",
        "send/ü",
        b'{"n": 1.10}',
        "ada",
        7,
    )
    assert job.due_at_ms - job.created_at_ms == 3_600_000


@pytest.mark.parametrize(
    ("sent_type", "sent", "stored_type", "stored"),
    [
        ("Application/JSON; charset=utf-8", b"\xef\xbb\xbf[1]", "application/json", b"[1]"),
        ("application/cloudevents+json", b"{}", "application/json", b"{}"),
        ("application/x-www-form-urlencoded", b"a=1", "application/x-www-form-urlencoded", b"a=1"),
        ("image/png", b"\xff\x00", "image/png", b"\xff\x00"),
        ("text/plain", b"", "application/json", b""),
    ],
)
async def test_payload_keeps_its_content_type_unless_it_is_json(
    site, api, sent_type, sent, stored_type, stored
):
    job = await site.job(
        (await api.post(ADD, content=sent, headers={"content-type": sent_type})).json()["id"]
    )
    assert (job.content_type or "application/json", job.data) == (stored_type, stored)


@pytest.mark.parametrize(
    ("outcome", "fields", "expected"),
    [
        ("COMPLETE", {"result": b'{"a":1.5}'}, {"state": "completed", "result": {"a": 1.5}}),
        ("COMPLETE", {}, {"state": "completed", "result": None}),
        (
            "COMPLETE",
            {"result": b"\xff", "result_content_type": "image/png"},
            {"state": "completed", "resultBase64": "/w==", "resultContentType": "image/png"},
        ),
        (
            "COMPLETE",
            {"result": b"it was lost", "result_content_type": "text/vnd.anvilmq.unavailable"},
            {
                "state": "completed",
                "error": {
                    "reason": "result_unavailable",
                    "message": "the result is not available, because it was lost",
                },
            },
        ),
        (
            "FAIL",
            {"error": {"message": "no such user"}, "non_retryable": True},
            {"state": "failed", "error": {"reason": "non_retryable", "message": "no such user"}},
        ),
    ],
)
async def test_wait_returns_the_outcome(site, api, outcome, fields, expected):
    job = {"id": (await api.post(ADD)).json()["id"], "queue": "mail", "name": "send"}
    waiting = {"reason": "no_worker", "message": ANY}
    unfinished = job | {"state": "waiting", "finished": False, "waiting": waiting}
    assert (await api.get(f"jobs/{job['id']}")).json() == unfinished
    waiting = asyncio.create_task(api.get(f"jobs/{job['id']}?wait=60s"))
    await settle(site, "mail", outcome, **fields)
    assert (await waiting).json() == job | {"finished": True} | expected


@pytest.mark.parametrize(
    ("query", "content", "content_type", "expected"),
    [
        (
            "",
            b'{"text": "$(run.id)", "limit": 2}',
            "application/x-www-form-urlencoded",
            [{}, "$(run.id)", 2],
        ),
        ("", b"", "", [{}, "", 1]),
        (
            "?body=event&param.text=5&param.limit:=5",
            b'{"a": [1]}',
            "application/json",
            [{"a": [1]}, "5", 5],
        ),
        ("?body=text", "a=ü".encode(), "text/plain", [{}, "a=ü", 1]),
    ],
)
async def test_run_gets_its_parameters_and_is_approved_by_a_signal(
    site, api, query, content, content_type, expected
):
    run = (
        await api.post(RUN + query, content=content, headers={"content-type": content_type})
    ).json()["id"]
    assert json.loads((await settle(site, "imports")).data) == expected
    response = await api.post(f"jobs/{run}/signals/review?key=body", json="yes")
    assert (response.status_code, response.json()) == (
        202,
        {"id": run, "existing": False, "late": False},
    )
    assert (await api.get(f"jobs/{run}?wait=60s")).json()["result"] == {
        "load": None,
        "review": "yes",
    }


@pytest.mark.parametrize("path", [ADD, RUN, "schedulers/nightly/runs"])
@pytest.mark.parametrize(
    ("query", "header"),
    [("", "Idempotency-Key"), ("?keyHeader=X-Delivery", "x-delivery"), ("?key=body", "x-unused")],
)
async def test_repeats_of_one_delivery_start_work_once(site, api, path, query, header):
    await site.schedule("nightly", "reports", cron="0 0 1 1 *")

    def send(key, limit):
        return api.post(path + query, json={"limit": limit}, headers={header: key})

    repeats = [
        response.json() for response in await asyncio.gather(*(send("a", 1) for _ in range(20)))
    ]
    assert len({repeat["id"] for repeat in repeats}) == 1
    assert [repeat["existing"] for repeat in repeats].count(False) == 1
    assert (await send("b", 2)).json()["id"] != repeats[0]["id"]
    if header != "x-unused" and not path.startswith("schedulers"):
        assert problem(await send("a", 3)) == (409, "IDEMPOTENCY_KEY_REUSED")


@pytest.mark.parametrize(
    ("path", "options", "detail"),
    [
        (
            f"{ADD}?dealy=5s",
            {},
            "dealy: unknown query parameter; use delay, group, priority, key, keyHeader",
        ),
        (f"{ADD}?delay=5s&delay=6s", {}, "delay: this query parameter is repeated"),
        (f"{ADD}?delay=soon", {}, "delay: "),
        (f"{ADD}?delay=99999999999999999999d", {}, "delay: "),
        (f"{ADD}?priority=-1", {}, "priority: must be a whole number"),
        (f"{ADD}?priority=2097152", {}, "priority: "),
        (f"{ADD}?group=%ff", {}, "query: must be percent-encoded UTF-8"),
        (f"{ADD}?keyHeader=X-Delivery", {}, "X-Delivery: this header must be sent once"),
        (f"{ADD}?keyHeader=Authorization", {}, "keyHeader: "),
        (f"{ADD}?key=body&keyHeader=X", {}, "key: "),
        (ADD, {"headers": {"idempotency-key": ""}}, "Idempotency-Key: "),
        (ADD, {"content": b"{", "headers": JSON}, "body: is not valid JSON"),
        (ADD, {"content": b'"\xff"', "headers": JSON}, "body: is not valid JSON"),
        (
            ADD,
            {"content": b"{}", "headers": {"content-type": "application/x-www-form-urlencoded"}},
            "Content-Type: ",
        ),
        (ADD, {"content": b"{}", "headers": {"content-encoding": "gzip"}}, "Content-Encoding: "),
        ("queues/-mail/jobs/send", {}, "queue: "),
        (f"{ADD}/", {}, "name: the path must not end with a slash"),
        (
            "jobs/01MB18QJJW0000000000000001/signals/paid/",
            {},
            "name: the path must not end with a slash",
        ),
        (
            RUN,
            {"json": [1]},
            "body: must be a JSON object; to pass it as one parameter, add ?body=NAME",
        ),
        (
            RUN,
            {"json": {"limt": 1}},
            "body: limt is not a parameter of this template; did you mean 'limit'?",
        ),
        (RUN, {"headers": {"idempotency-key": "k" * 121}}, "Idempotency-Key: "),
        (
            f"{RUN}?param.limit=5",
            {},
            "param.limit: must be an integer; to send JSON instead of text, write param.limit:=",
        ),
        (f"{RUN}?param.limit:=five", {}, "param.limit:: is not valid JSON"),
        (
            f"{RUN}?param.text=a",
            {"json": {"text": "b"}},
            "param.text: this parameter already has a value",
        ),
    ],
)
async def test_invalid_request_names_its_field_and_adds_nothing(site, api, path, options, detail):
    response = await api.post(path, **options)
    assert (problem(response)[0], response.json()["detail"][: len(detail)]) == (400, detail)
    assert await jobs(site) == []


async def test_errors_have_the_reason_of_the_broker_and_a_temporary_one_is_503(site, api):
    assert problem(await api.post("templates/absent/runs")) == (404, "TEMPLATE_NOT_FOUND")
    assert problem(await api.get("jobs/01M3250V000000000000000043?wait=61s")) == (
        400,
        "INVALID_FIELD",
    )
    assert problem(await api.get("jobs/01M3250V00ZZZZZZZZZZZZZZZZ")) == (404, "JOB_NOT_FOUND")
    assert problem(await api.get(ADD)) == (405, "ROUTE_NOT_FOUND")
    assert problem(await api.post(f"{RUN}/")) == (404, "ROUTE_NOT_FOUND")
    await site.admin.update_queue(
        queue_service_pb2.UpdateQueueRequest(queue="mail", config={"max_jobs": 1})
    )
    await api.post(ADD)
    response = await api.post(ADD)
    assert (problem(response), response.headers["retry-after"]) == ((503, "QUEUE_FULL"), "1")


async def test_caller_does_not_learn_the_address_of_an_unreachable_broker():
    settings = Settings(f"127.0.0.1:{free_ports(1)[0]}")
    async with (
        server.serve(server.listen(port=0), settings, timeout_s=1, api=True) as url,
        api_client(url) as api,
    ):
        response = await api.post(ADD)
    assert problem(response) == (503, "UNAVAILABLE")
    assert (
        response.json()["detail"]
        == "the server could not reach its broker; repeat the request with the same key"
    )


async def test_remedies_apply_to_a_sender(site, api):
    await api.post(ADD, json=1, headers={"idempotency-key": "a"})
    conflict = await api.post(ADD, json=2, headers={"idempotency-key": "a"})
    assert conflict.json()["detail"].endswith(
        "; use another key, or repeat the original request unchanged"
    )
    async with api_client(site.url) as anonymous:
        assert (
            (await anonymous.post(ADD))
            .json()["detail"]
            .endswith("send the header 'Authorization: Bearer TOKEN'")
        )


async def test_only_the_authorization_header_grants_access(site, tmp_path):
    (token_file := tmp_path / "token").write_text("admin-token")
    proxy = TrustedProxy([ipaddress.ip_network("127.0.0.1")], group_tokens=[("sre", token_file)])
    async with (
        server.serve(server.listen(port=0), site.settings, proxy=proxy, api=True) as link,
        api_client(link.partition("login")[0]) as api,
    ):
        api.headers["x-forwarded-groups"] = "sre"
        await api.get(link)
        assert api.cookies
        assert (await api.get(link.partition("login")[0])).status_code == 200
        response = await api.post(ADD)
        assert problem(response) == (401, "TOKEN_MISSING")
        assert response.headers.get_list("www-authenticate") == ['Basic realm="AnvilMQ"', "Bearer"]
        assert (await api.get(f"jobs/{'0' * 26}")).headers.get_list("www-authenticate") == [
            "Bearer"
        ]
        assert problem(await api.post(ADD, auth=("producer-token", "wrong"))) == (
            401,
            "TOKEN_INVALID",
        )
        assert problem(await api.post(ADD, headers={"authorization": "Basic !"})) == (
            401,
            "TOKEN_INVALID",
        )
        assert problem(await api.post(ADD, auth=("", "viewer-token"))) == (403, "SCOPE_MISSING")
        assert await jobs(site) == []
        assert (await api.post(ADD, auth=("sender", "producer-token"))).status_code == 202


async def test_concurrent_callers_keep_their_own_tokens(api):
    users = ["producer", "viewer", "absent"] * 10
    responses = await asyncio.gather(*(api.post(ADD, auth=("", f"{user}-token")) for user in users))
    assert [response.status_code for response in responses] == [202, 403, 401] * 10


@pytest.mark.parametrize(
    ("header", "value", "expected"),
    [
        ("origin", "null", (403, "BROWSER_REQUEST")),
        ("sec-fetch-site", "same-origin", (403, "BROWSER_REQUEST")),
        ("host", "rebound.example", (400, "HOST_NOT_ALLOWED")),
    ],
)
async def test_request_from_a_browser_is_refused(site, api, header, value, expected):
    assert problem(await api.post(ADD, headers={header: value})) == expected
    assert await jobs(site) == []


@pytest.mark.parametrize(
    ("options", "status", "reason"),
    [
        ({}, 404, "API_DISABLED"),
        ({"api": True}, 202, None),
        ({"api": True, "allowed_hosts": ["jobs.test"]}, 403, "BROKER_UNPROTECTED"),
        (
            {
                "api": True,
                "allowed_hosts": ["jobs.test"],
                "allow_anonymous": True,
                "base_path": "/mq",
            },
            202,
            None,
        ),
    ],
)
async def test_broker_without_tokens_is_served_only_where_the_pages_are(options, status, reason):
    async with (
        serving() as broker,
        server.serve(
            server.listen(port=0), Settings(broker.address), timeout_s=60, **options
        ) as url,
        api_client(url, "any-token") as api,
    ):
        response = await api.post(ADD)
    assert (response.status_code, response.json().get("reason")) == (status, reason)
    assert status != 202 or response.headers["location"].startswith(
        f"{options.get('base_path', '')}/api/v1/jobs/"
    )


@asynccontextmanager
async def partial_request(site, *lines, body=b""):
    """Send the start of a request, and yield a function that reads the response's status."""
    reader, writer = await asyncio.open_connection("127.0.0.1", httpx.URL(site.url).port)
    head = [
        f"POST /api/v1/{ADD} HTTP/1.1",
        "Host: localhost",
        "Authorization: Bearer producer-token",
        *lines,
    ]
    writer.write("\r\n".join([*head, "", ""]).encode() + body)

    async def status():
        return int((await reader.readline()).split()[1])

    try:
        yield status
    finally:
        writer.close()


async def test_oversized_or_slow_body_is_refused_before_it_ends(site, api, monkeypatch):
    assert (
        await api.post(ADD, content=b"1" * (1 << 20), headers={"content-type": "text/plain"})
    ).status_code == 202
    async with partial_request(site, "Content-Length: 1048577") as status:
        assert await status() == 413
    async with partial_request(
        site, "Transfer-Encoding: chunked", body=b"ffffff\r\n" + b"1" * 1048577
    ) as status:
        assert await status() == 413
    monkeypatch.setattr(app, "BODY_TIMEOUT_S", 0.05)
    async with partial_request(site, "Content-Length: 2", body=b"1") as status:
        assert await status() == 408
    assert len(await jobs(site)) == 1


@pytest.mark.parametrize(("limit", "value"), [("MAX_OPEN_REQUESTS", 1), ("MAX_BUFFERED_BYTES", 5)])
async def test_requests_beyond_a_limit_are_refused_until_others_end(
    site, monkeypatch, limit, value
):
    async def until_status(status):
        async with asyncio.timeout(60):
            while (await api.post(ADD, content=b"123")).status_code != status:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    monkeypatch.setattr(app, limit, value)
    monkeypatch.setattr(app, "BODY_TIMEOUT_S", 60)
    async with (
        server.serve(server.listen(port=0), site.settings, timeout_s=60, api=True) as link,
        api_client(link.partition("login")[0], "producer-token") as api,
    ):
        job_id = (await api.post(ADD)).json()["id"]
        site.url = link
        async with partial_request(
            site, "Content-Length: 5", "Expect: 100-continue", body=b"123"
        ) as status:
            assert await status() == 100
            await until_status(503)
            assert (await api.get(f"jobs/{job_id}")).status_code == 200
        await until_status(202)


async def test_description_lists_every_route_option_and_state(api):
    description = (await api.get("openapi.json", headers={"authorization": ""})).json()
    shared = {
        f"#/components/parameters/{name}": one
        for name, one in description["components"]["parameters"].items()
    }
    described = {
        (method.upper(), path): {
            one["name"]
            for one in (shared.get(one.get("$ref"), one) for one in spec["parameters"])
            if one["in"] == "query"
        }
        for path, methods in description["paths"].items()
        for method, spec in methods.items()
    }
    assert described == {
        (one.method, re.sub(":path", "", one.path)): set(one.options) for one in OPERATIONS
    }
    states = description["components"]["schemas"]["Job"]["properties"]["state"]["enum"]
    assert {f"JOB_STATE_{state.upper()}" for state in [*states, "unspecified"]} == set(
        types_pb2.JobState.keys()
    )


async def test_body_survives_an_offer_to_upgrade_whichever_parser_uvicorn_prefers(
    site, monkeypatch
):
    monkeypatch.setitem(uvicorn.config.HTTP_PROTOCOLS, "auto", "not_installed:Protocol")
    offer = {"connection": "Upgrade, HTTP2-Settings", "upgrade": "h2c", "http2-settings": ""}
    async with (
        server.serve(server.listen(port=0), site.settings, api=True) as link,
        api_client(link.partition("login")[0], "producer-token") as api,
    ):
        response = await api.post(ADD, content=b"[1]", headers=offer)
    assert (await site.job(response.json()["id"])).data == b"[1]"


async def test_stopping_the_server_ends_open_requests_with_503(site, monkeypatch):
    monkeypatch.setattr(shutdown, "GRACE_S", 0.01)
    monkeypatch.setattr(app, "BODY_TIMEOUT_S", 60)
    opened = []
    read = app._Server._read
    monkeypatch.setattr(
        app._Server, "_read", lambda *arguments: opened.append(1) or read(*arguments)
    )
    job_id = (await site.admin.add_job(AddJobRequest(job=spec("idle")))).job_id
    listener = server.listen(port=0)
    port = listener.getsockname()[1]
    async with api_client(f"http://127.0.0.1:{port}/", "admin-token") as api:
        async with server.serve(listener, site.settings, api=True):
            waiting = asyncio.create_task(api.get(f"jobs/{job_id}?wait=60s"))
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(
                f"POST /api/v1/{ADD} HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n".encode()
            )
            await until(lambda: len(opened) == 2)
        assert problem(await waiting) == (503, "UNAVAILABLE")
    assert (await reader.readline()).startswith(b"HTTP/1.1 503")
    writer.close()
    await writer.wait_closed()


async def test_header_becomes_a_parameter(site, api):
    await api.post(
        f"{RUN}?header.text=X-GitHub-Event",
        content=b"null",
        headers={"x-github-event": "püsh".encode()},
    )
    assert json.loads((await settle(site, "imports")).data) == [{}, "püsh", 1]


@pytest.mark.parametrize("query", ["header.text", "keyHeader"])
@pytest.mark.parametrize(
    "header", ["Authorization", "proxy-authorization", "COOKIE", "X-Token", "X-Missing"]
)
async def test_credentials_and_missing_headers_start_nothing(site, api, query, header):
    headers = {"proxy-authorization": "Basic YTpi", "cookie": "a=b", "x-token": "producer-token"}
    proxy = TrustedProxy([ipaddress.ip_network("127.0.0.1")], header="x-token")
    async with (
        server.serve(server.listen(port=0), site.settings, proxy=proxy, api=True) as link,
        api_client(link.partition("login")[0], "producer-token") as behind_proxy,
    ):
        response = await behind_proxy.post(f"{RUN}?{query}={header}", headers=headers)
    assert problem(response) == (400, "INVALID_FIELD")
    assert not await jobs(site)


async def test_body_of_another_type_names_the_content_type(api):
    response = await api.post(
        f"{RUN}?body=event", content=b"payload=%7B%7D", headers={"content-type": "text/plain"}
    )
    assert response.json()["detail"].startswith("Content-Type: parameter event must be an object")


async def test_run_says_what_it_waits_for_and_can_be_rejected(site, api):
    async def waits_for(run, reason, step=None):
        # The broker continues a run after the call that unblocks it has returned.
        async with asyncio.timeout(60):
            while True:
                cause = (await api.get(f"jobs/{run}")).json()["waiting"]
                if cause["reason"] != "steps":
                    break
        assert (cause["reason"], cause.get("step")) == (reason, step)

    steps = [
        {"name": "review", "signal": {}, "depends_on": ["load"]},
        {"name": "load", "job": spec("imports")},
    ]
    await site.store_template("import", {"graph": {"steps": steps}}, concurrency={"limit": 1})
    first, second = [(await api.post(RUN)).json()["id"] for _ in range(2)]
    await waits_for(first, "no_worker", "load")
    await waits_for(second, "slot")
    await settle(site, "imports")
    await waits_for(first, "approval", "review")

    for existing in False, True:
        response = await api.post(f"jobs/{first}/rejections/review?reason=not+today")
        assert response.json() == {"id": first, "existing": existing}
    assert "not today" in (await api.get(f"jobs/{first}?wait=60s")).json()["error"]["message"]
    claim = worker_service_pb2.ClaimJobsRequest(
        worker={"worker_id": "w"}, queues=["imports"], max_jobs=1, wait_ms=30_000
    )
    await site.admin.claim_jobs(claim)
    await waits_for(second, "running", "load")


@pytest.mark.parametrize(
    ("target", "running"),
    [
        ({"job": spec("imports")}, 2),
        ({"job": spec("imports", group_id="backup")}, 1),
        ({"flow": {"template": "limited"}}, 1),
    ],
)
async def test_triggers_ignore_forbid_but_not_a_group_or_the_limit_of_a_template(
    site, api, target, running
):
    steps = [{"name": "load", "job": spec("imports")}]
    await site.store_template("limited", {"graph": {"steps": steps}}, concurrency={"limit": 1})
    settings = {"schedule": {"cron": "@manual"}, "concurrency_policy": "CONCURRENCY_POLICY_FORBID"}
    await site.admin.upsert_scheduler(
        UpsertSchedulerRequest(scheduler={"name": "backup", "spec": settings | target})
    )
    for _ in range(2):
        assert (await api.post("schedulers/backup/runs")).status_code == 202
    assert len(await site.claim("imports", 2)) == running


async def test_recipe_for_github_starts_one_run_for_each_delivery(site, api):
    (url,) = re.findall(r"https://github:TOKEN@\S+/api/v1/(\S+)", GUIDE.read_text())
    parameters = [{"name": "event"}, {"name": "payload", "type": "PARAMETER_TYPE_OBJECT"}]
    steps = [
        {
            "name": "build",
            "job": spec("imports", data=b'["$(params.event)", "$(params.payload.ref)"]'),
        }
    ]
    await site.store_template("build", {"graph": {"steps": steps}}, parameters=parameters)
    headers = {"x-github-event": "push", "x-github-delivery": "72d3162e"}
    for existing in False, True:
        response = await api.post(
            url, json={"ref": "main"}, headers=headers, auth=("github", "producer-token")
        )
        assert response.json()["existing"] == existing
    assert json.loads((await settle(site, "imports")).data) == ["push", "main"]


@pytest.mark.parametrize(
    ("data", "status"), [(b'"$(params.payload)"', 202), (b'"$(params.payload.ref)"', 400)]
)
async def test_ping_from_github_needs_the_fields_that_a_skipped_step_names(site, api, data, status):
    (url,) = re.findall(r"https://github:TOKEN@\S+/api/v1/(\S+)", GUIDE.read_text())
    parameters = [{"name": "event"}, {"name": "payload", "type": "PARAMETER_TYPE_OBJECT"}]
    only_push = {"value_json": '"$(params.event)"', "in_json": ['"push"']}
    steps = [{"name": "build", "when": only_push, "job": spec("imports", data=data)}]
    await site.store_template("build", {"graph": {"steps": steps}}, parameters=parameters)
    headers = {"x-github-event": "ping", "x-github-delivery": "72d3162e"}
    response = await api.post(
        url, json={"hook_id": 1}, headers=headers, auth=("github", "producer-token")
    )
    assert response.status_code == status
    assert await site.claim("imports") == []
