"""Finding and repairing failures, and running behind a proxy."""

import ipaddress
import re

import pytest

from anvilmq_dashboard import server
from anvilmq_dashboard.web.proxy import TrustedProxy
from anvilmq_proto.v1.job_service_pb2 import PromoteJobRequest, RetryJobsRequest
from anvilmq_proto.v1.types_pb2 import JOB_STATE_FAILED, JOB_STATE_WAITING
from tests.support.dashboard_site import http_client, text_of
from tests.unit.dashboard.forms import submit


async def test_retrying_jobs_make_a_queue_fail_with_their_error(site):
    await site.add("hooks", count=7)
    await site.work("hooks", 7, error="ConnectionError: <b>refused</b>", retry_after_ms=300_000)
    overview = await site.read("/")
    assert (
        "hooks is failing 7 jobs waiting for a retry. 7 failed attempts in five minutes."
        in overview
    )
    assert "ConnectionError: <b>refused</b>" in overview
    assert (await site.read("/jobs?retrying=1")).count("Retrying Due") == 7
    assert "<b>refused" not in (await site.http.get("/errors")).text


async def test_overview_shows_the_most_frequent_error_and_errors_name_their_jobs(site):
    await site.add("hooks", count=8)
    await site.work("hooks", 3, error="OperationalError: down", retry_after_ms=300_000)
    await site.work("hooks", 2, error="OperationalError: down")
    await site.work("hooks", 3, error="HTTPError: HTTP 429", retry_after_ms=300_000)
    assert "The most frequent of 2 errors is: OperationalError: down" in await site.read("/")
    assert " in hooks" in await site.read("/errors")


async def test_errors_are_listed_per_service_until_there_are_many(site):
    for tenant in "abcde":
        await site.add_failed("hooks", error=f"HTTPError: 503 from https://{tenant}.invalid/hook")
    assert (await site.read("/errors")).count("from * @") == 5
    await site.add_failed("hooks", error="HTTPError: 503 from https://f.invalid/hook")
    assert (await site.read("/errors")).count("from *") == 1


async def test_overview_shows_the_job_that_failed_last(site):
    late = await site.add("mail", delay_ms=3_600_000)
    await site.add_failed("mail", error="Old: error")
    await site.admin.promote_job(PromoteJobRequest(job_id=late))
    await site.work("mail", error="New: error")
    assert "New: error" in await site.read("/")


async def test_rows_show_the_payload_and_search_finds_errors_and_payloads(site):
    down = await site.add_failed(
        "mail", error="ConnectionError: down", data=b'{"order":1017}', group_id="paris"
    )
    other = await site.add_failed("mail", error="ValueError: bad")
    for text in ("ConnectionError", '"order":1017'):
        page = await site.read(f"/jobs?state=failed&search={text}")
        assert down in page
        assert other not in page
        assert 'paris {"order":1017}' in page
    assert "No jobs match" in await site.read("/jobs?state=failed&before=2001-01-01T00:00")
    assert (await site.http.get("/jobs?after=yesterday")).status_code == 400


async def test_selected_jobs_are_retried_and_deletion_asks_first(site):
    first, second = [await site.add_failed("mail") for _ in range(2)]
    assert "Delete 1 job?" in text_of(
        await site.http.post("/selection/delete", data={"job": second})
    )
    assert "Retried 1 job." in text_of(
        await site.http.post("/selection/retry", data={"job": first})
    )
    assert [(await site.job(job)).state for job in (first, second)] == [
        JOB_STATE_WAITING,
        JOB_STATE_FAILED,
    ]


async def test_payload_is_edited_before_a_retry(site):
    job_id = await site.add_failed("mail")
    form = await site.http.post(f"/edit/job?id={job_id}")
    assert "Save and retry" in text_of(form)
    assert (await submit(site, form, payload="{")).status_code == 400
    assert (await site.job(job_id)).state == JOB_STATE_FAILED
    await submit(site, form, payload='{"to":"a&b"}')
    job = await site.job(job_id)
    assert (job.state, job.data) == (JOB_STATE_WAITING, b'{"to":"a&b"}')


async def test_queue_limits_are_edited(site):
    await site.add("mail")
    form = dict(
        re.findall(
            r'name="(\w+)" value="(\w+)"', (await site.http.post("/edit/queue?id=mail")).text
        )
    )
    rejected = await site.http.post("/save/queue?id=mail", data=form | {"max_active": "-1"})
    assert "Active jobs must be a whole number" in text_of(rejected)
    await site.http.post(
        "/save/queue?id=mail", data=form | {"max_active": 4, "rate_limit.max": 10, "window": "1m"}
    )
    config = (await site.queue("mail")).config
    assert (config.max_active, config.rate_limit.max, config.rate_limit.window_ms) == (
        4,
        10,
        60_000,
    )


@pytest.mark.parametrize("path", ["/anvil/queues", "/queues"])
async def test_links_redirects_and_cookie_stay_under_the_base_path(site, path):
    await site.add("mail", 'a href="/x"')
    async with (
        server.serve(server.listen(port=0), site.settings, base_path="/anvil") as url,
        http_client(url) as http,
    ):
        assert (await http.get(path)).headers["location"] == "/anvil/login?next=%2Fqueues"
        signed_in = await http.get(url)
        assert signed_in.headers["location"] == "/anvil/"
        assert "Path=/anvil" in signed_in.headers["set-cookie"]
        page = await http.get("/anvil/jobs")
        assert {
            link.split("/")[1] for link in re.findall(r'(?:href|src|action)="(/[^"]*)', page.text)
        } == {"anvil"}
        assert 'a href="/x"' in text_of(page)


async def test_forwarded_prefix_must_be_a_plain_path(site):
    for prefix, link in (
        ("/anvil/", "/anvil/queues"),
        ("//evil.test", "/queues"),
        ('/"><b', "/queues"),
    ):
        assert (
            f'href="{link}"'
            in (await site.http.get("/", headers={"x-forwarded-prefix": prefix})).text
        )


@pytest.mark.parametrize(("network", "status"), [("127.0.0.0/8", 200), ("192.0.2.0/24", 303)])
async def test_token_is_accepted_only_from_the_trusted_proxy(site, network, status):
    proxy = TrustedProxy([ipaddress.ip_network(network)])
    async with (
        server.serve(server.listen(port=0), site.settings, proxy=proxy) as url,
        http_client(url) as http,
    ):
        headers = {"authorization": "Bearer viewer-token", "x-forwarded-for": "192.0.2.1"}
        response = await http.get("/", headers=headers)
        assert response.status_code == status
        assert ("viewer (read-only)" in text_of(response)) == (status == 200)
        assert (await http.get("/")).status_code == 303
        assert (await http.get("/", headers={"authorization": "Bearer wrong"})).status_code == (
            403 if status == 200 else 303
        )


@pytest.mark.parametrize(
    ("network", "groups", "account"),
    [
        ("127.0.0.0/8", "staff, developers", "viewer (read-only)"),
        ("127.0.0.0/8", "developers,sre", "admin"),
        ("127.0.0.0/8", "staff", None),
        ("192.0.2.0/24", "sre", None),
    ],
)
async def test_first_matching_group_from_the_trusted_proxy_selects_the_token(
    site, tmp_path, network, groups, account
):
    tokens = [("sre", tmp_path / "admin"), ("developers", tmp_path / "viewer")]
    for _, path in tokens:
        path.write_text(f"{path.name}-token\n")
    proxy = TrustedProxy([ipaddress.ip_network(network)], group_tokens=tokens)
    async with (
        server.serve(server.listen(port=0), site.settings, proxy=proxy) as url,
        http_client(url) as http,
    ):
        response = await http.get("/", headers={"x-forwarded-groups": groups})
        assert account in text_of(response) if account else response.status_code == 303


async def test_rate_limit_is_set_and_shown(site):
    await site.add("mail")
    form = dict(
        re.findall(
            r'name="(\w+)" value="(\w+)"', (await site.http.post("/edit/queue?id=mail")).text
        )
    )
    await site.http.post("/save/queue?id=mail", data=form | {"rate_limit.max": 10, "window": "1m"})
    assert (await site.queue("mail")).config.rate_limit.max == 10
    assert "10 per 1m" in text_of(await site.http.get("/queue?name=mail"))


async def test_search_names_the_jobs_with_a_custom_id(site):
    first = await site.add("mail", custom_id="order-1")
    second = await site.add("pay", custom_id="order-1")
    page = (await site.http.get("/jobs?search=order-1")).text
    assert f'id="exact-{first}"' in page
    assert f'id="exact-{second}"' in page
    assert (
        f'id="exact-{second}"' not in (await site.http.get("/jobs?search=order-1&queue=mail")).text
    )


async def test_queue_stops_failing_once_its_failed_jobs_have_completed(site):
    await site.add("mail", count=7)
    await site.work("mail", 7, error="Timeout: no response")
    page = await site.http.get("/")
    assert "mail is failing" in text_of(page)
    assert '<a href="/errors">Failed attempts' in page.text
    await site.admin.retry_jobs(RetryJobsRequest(filter={"queue": "mail"}))
    await site.work("mail", 7)
    page = await site.http.get("/")
    assert "No queue or scheduler needs attention" in text_of(page)
    assert "<h2>Failed attempts</h2>" in page.text
