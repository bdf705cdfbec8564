"""Error groups, failure filters and queue health, from the SDK to the store."""

import asyncio

import pytest

from anvilmq import Anvil, Fail, Graph, Release, errors, fixed, testing
from anvilmq.graphs import Template
from anvilmq_broker.domain.jobs.error_patterns import group_of, pattern_of

app = Anvil()
queue = app.queue("q")


@app.job(queue="q", max_attempts=2, backoff=fixed("1h", jitter=0))
async def call(job, args):
    if args.get("fail"):
        raise Fail(args["fail"])
    if args.get("retry"):
        raise ConnectionError(args["retry"])
    if args.get("release"):
        raise Release("not yet", delay="1h")


@pytest.mark.parametrize(
    ("error", "pattern"),
    [
        ("S3Error: order 1017 for ada@example.com failed\nmore", "S3Error: order * for * failed"),
        ("KeyError: 'sku'", "KeyError: *"),
        (
            "HTTPError: HTTP 503 from 10.0.0.7:443 after 1.5s",
            "HTTPError: HTTP 503 from *:* after *",
        ),
        (
            "OSError: [Errno 111] can't reach 9f1c-77aa, it's down",
            "OSError: [Errno 111] can't reach *, it's down",
        ),
    ],
)
def test_pattern_keeps_the_type_and_error_codes(error, pattern):
    assert pattern_of(error) == pattern


@pytest.mark.parametrize(
    ("error", "suffix"),
    [
        ("Error: cannot use redis://ada:p@s/s@cache.invalid:6379/0", " @cache.invalid:6379"),
        (
            "HTTPError: 503 for url: https://api.invalid:8443/users/ada@example.com/orders",
            " @api.invalid:8443",
        ),
        (
            'OperationalError: connection to server at "db" (10.0.0.7), port 5432 failed',
            " @db:5432",
        ),
        ("Error: connect ETIMEDOUT 10.0.0.7:443", " @job:call"),
        ("ValueError: closed from 12:30 to 13:45", ""),
        ("the attempt timed out", ""),
    ],
)
def test_group_names_the_service(error, suffix):
    assert group_of(error, "call") == pattern_of(error) + suffix


@pytest.mark.thorough
async def test_groups_cover_retrying_and_failed_jobs_across_pages_and_select_a_retry():
    async with testing.env(app, concurrency=100) as env:
        await app.add_bulk(
            call.spec({"retry": f"host {number} is down"}) for number in range(1_100)
        )
        await app.add_bulk(call.spec({"fail": f"bad order {number}"}) for number in range(1_200))
        await app.add_bulk(
            call.spec(args) for args in ({"fail": "no stock"}, {"release": True}, {})
        )
        await call.add({}, delay="1h")
        await app.ref("q", "misspelled").add(None)
        await env.run_until_idle()
        assert [
            (group.pattern, group.failed, group.retrying) for group in await queue.error_groups()
        ] == [
            ("Fail: bad order *", 1_200, 0),
            ("ConnectionError: host * is down", 0, 1_100),
            ("the worker has no handler for this job", 0, 1),
            ("Fail: no stock", 1, 0),
        ]
        assert len(await queue.jobs(retrying=True, limit=None)) == 1_101
        assert [job.payload for job in await queue.jobs(error="host 17 ")] == [
            {"retry": "host 17 is down"}
        ]
        await queue.pause()
        assert (await queue.retry_jobs(error_group="Fail: no stock")).changed == 1
        assert (await queue.promote_jobs(retrying=True, name="call")).changed == 1_100


@pytest.mark.parametrize("state", ["completed", "failed"])
async def test_finished_jobs_are_ordered_and_filtered_by_finish_time(state):
    async with testing.env(app) as env:
        began, minutes = env.now, [3, 1, 4, 2]
        for index, delay in enumerate(minutes):
            args = {"fail": "no" if state == "failed" else "", "minute": delay}
            await call.add(
                args, delay=f"{delay}m", **{"retain_completed": "1h"} if index % 2 else {}
            )
        await env.advance("5m")

        async def listed(**options):
            return [
                job.payload["minute"]
                for job in await queue.jobs(states=[state], by_finish_time=True, **options)
            ]

        assert (await listed(), await listed(oldest_first=True)) == ([4, 3, 2, 1], [1, 2, 3, 4])
        span = (env.now - began) / 5
        assert await listed(finished_after=began + span, finished_before=began + 4 * span) == [3, 2]
        with pytest.raises(errors.InvalidArgument, match="by_finish_time"):
            await queue.jobs(by_finish_time=True)


async def test_search_matches_errors_and_small_payloads_and_jobs_name_their_worker():
    async with testing.env(app) as env:
        specs = [{"order": 1017}, {"fail": "no"}, {"order": 1017, "padding": "x" * 9_000}]
        order, failed, _ = await app.add_bulk(map(call.spec, specs))
        await env.run_until_idle()
        assert [job.id for job in await queue.jobs(search='"order":1017')] == [order.id]
        assert [job.id for job in await queue.jobs(search="Fail: no")] == [failed.id]
        assert len(await queue.jobs(worker_id=(await order.info()).worker_id)) == 3
        assert await queue.jobs(worker_id="another") == []


async def test_payload_of_a_failed_job_can_be_corrected_before_a_retry():
    async with testing.env(app) as env:
        handle = await call.add({"fail": "typo"})
        await env.run_until_idle()
        with pytest.raises(errors.JobStateConflict):
            await handle.update(priority=1)
        assert await handle.update(payload={}) == "failed"
        await handle.retry()
        assert await handle.result() is None


@pytest.mark.parametrize("seconds", [0.03, 2.6, 61, 301, 5_000, 80_000])
async def test_wait_percentile_is_within_a_quarter_of_the_real_wait(seconds):
    async with testing.env(app) as env:
        await queue.pause()
        await call.add({})
        await env.advance(f"{seconds}s")
        await queue.resume()
        await env.run_until_idle()
        [reported] = [
            point.wait_p95.total_seconds() for point in await queue.metrics() if point.completed
        ]
        assert reported == pytest.approx(seconds, rel=0.25)


async def test_history_shows_failed_attempts_and_the_backlog_while_idle():
    async with testing.env(app) as env:
        await env.advance("2m")
        await app.add_bulk(call.spec({"retry": "down"}) for _ in range(3))
        await env.advance("2m")
        await queue.cancel_jobs()
        await env.advance("1m")
        points = await queue.metrics()
        assert [(point.failed_attempts, point.backlog) for point in points] == [
            (0, 0),
            (0, 0),
            (3, 3),
            (0, 3),
            (0, 0),
            (0, 0),
        ]


async def test_follow_up_job_reports_timeouts_and_failed_children():
    shop, failures = Anvil(), []

    @shop.job(queue="orders", max_attempts=1, attempt_timeout="1m")
    async def hang(job, args):
        assert job.failure is None
        await asyncio.Event().wait()

    @shop.job(queue="orders")
    async def report(job, args):
        failures.append((args, job.failure.name, job.failure.reason))

    async with testing.env(shop) as env:
        updated = await shop.queue("orders").update(dead_letter_job="report")
        assert updated.settings["dead_letter_job"] == "report"
        await shop.add_flow(
            hang.spec("parent", children={"a": hang.spec("child", on_failure="fail_parent")})
        )
        await env.advance("5m")
        assert sorted(failures) == [
            ("child", "hang", "attempt_timeout"),
            ("parent", "hang", "child_failed"),
        ]
        assert (
            "dead_letter_job"
            not in (await shop.queue("orders").update(dead_letter_job="")).settings
        )


async def test_expired_job_can_be_sent_back_from_the_dead_letter_queue():
    async with testing.env(app) as env:
        settings = (await queue.update(dead_letter_queue="dead", dead_letter_expired=True)).settings
        assert settings["dead_letter_expired"] is True
        handle = await call.add({}, delay="1h", expires_after="1m")
        await env.advance("2m")
        assert (await app.queue("dead").redrive_jobs(failed_in="q")).changed == 1
        assert await handle.result() is None
        assert await app.queue("dead").jobs() == []


async def test_retention_time_of_a_call_overrides_the_count_of_the_definition():
    shop = Anvil()

    @shop.job(queue="q", keep_completed=1)
    async def invoice(job, number): ...

    async with testing.env(shop) as env:
        await invoice.add(0, retain_completed="forever")
        for number in range(1, 4):
            await (await invoice.add(number)).result()
        await env.advance("1m")
        assert sorted(job.payload for job in await invoice.jobs()) == [0, 3]


async def test_release_counts_as_a_missing_handler_only_if_the_worker_has_none():
    shop = Anvil()

    @shop.job(queue="q")
    async def route(job, args):
        raise Release("this tenant has no handler yet", delay="1h")

    async with testing.env(shop) as env:
        await route.add(None)
        await shop.ref("q", "unknown").add(None)
        await env.advance("1s")
        assert [job.name for job in await shop.queue("q").jobs(retrying=True)] == ["unknown"]


async def test_failures_that_a_flow_inherits_are_grouped_under_their_cause():
    inner, outer = Graph("inner"), Graph("outer")
    inner.step(
        "loop", call, for_each=[{"fail": f"order {number} is unknown"} for number in range(3)]
    )
    outer.step("nested", Template("inner"))
    child = call.spec({"fail": "order 9 is unknown"}, on_failure="fail_parent")
    async with testing.env(app) as env:
        await app.store_template("inner", inner)
        await app.add_flow_bulk([outer, call.spec({}, children={"it's": child})])
        await env.run_until_idle()
        (group,) = await queue.error_groups()
        assert group.pattern == "Fail: order * is unknown"
        assert len(await queue.jobs(error_group=group.pattern)) == 8
