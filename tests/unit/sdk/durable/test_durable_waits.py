"""Messages, races and concurrent branches in durable handlers."""

import asyncio
import dataclasses
from datetime import timedelta

import pytest

from anvilmq import Fail, Graph, Job, errors, testing
from anvilmq._durable import branches
from tests.support.rules import rule
from tests.unit.sdk.harness import run_handler


@dataclasses.dataclass
class Pickup:
    carrier: str


async def first_of(**awaitables):
    tasks = {asyncio.ensure_future(awaitable): name for name, awaitable in awaitables.items()}
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    for task in pending:
        task.cancel()
    return [tasks[task] for task in done]


@rule("10.9")
async def test_each_wait_consumes_one_message_and_a_late_one_stays_for_the_next(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        return [
            await job.receive(f"answer-{index}", "approval", int, timeout="1d")
            for index in range(5)
        ]

    async with testing.env(app) as env:
        handle = await work.add(None, idempotency_key="k")
        sent = [
            await app.send(work, "approval", 1, message_id="a", idempotency_key="k")
            for _ in range(2)
        ]
        assert [one.existing for one in sent] == [False, True]
        with pytest.raises(errors.SignalExists, match="new message ID"):
            await handle.send("approval", 9, message_id="a")
        await handle.send("approval", 2)
        await handle.signal("approval", 9)
        await env.advance("1d1s")
        await handle.send("approval", 3)
        await env.advance("1d")
        assert await handle.result() == [1, 2, None, 3, None]


async def test_stub_delivers_its_messages_in_order():
    job = Job.stub(messages={"approval": [1, 2]}, signals={"stop": True})
    assert [await job.receive(str(index), "approval") for index in range(3)] == [1, 2, None]
    assert await job.wait_for_any("any", ["approval", "stop"]) == ("stop", True)


async def test_second_wait_for_a_signal_warns_and_points_to_messages(app, caplog):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        for index in range(2):
            await job.wait_for_signal("approve", name=f"approve-{index}")
        await job.sleep("nap", "1s")

    async with testing.env(app) as env:
        await (await work.add(None)).signal("approve")
        await env.advance("1m")
    assert caplog.text.count("send messages and use job.receive()") == 1


@rule("10.4")
@pytest.mark.parametrize("early", [True, False])
@pytest.mark.parametrize("method", ["signal", "send"])
async def test_value_of_the_wrong_type_is_set_aside_and_the_wait_keeps_its_deadline(
    app, method, early
):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> str:
        if method == "signal":
            return (await job.wait_for_signal("picked-up", Pickup, timeout="1d")).carrier
        return (await job.receive("wait", "picked-up", Pickup, timeout="1d")).carrier

    async with testing.env(app) as env:
        handle, deadline = await work.add(None, delay="1s"), env.now + timedelta(days=1, seconds=1)
        await env.advance("0" if early else "1h")
        for _ in range(2):
            await getattr(handle, method)("picked-up")
            await env.advance("1h")
            assert (await handle.why()).until == deadline
        await getattr(handle, method)("picked-up", Pickup("DHL"))
        assert await handle.result() == "DHL"
        set_aside = [
            one.error for one in (await handle.info()).checkpoints if one.status == "failed"
        ]
    assert len(set_aside) == 2
    assert "Expected `object`, got `bool`" in set_aside[0]


@rule("10.8")
@pytest.mark.parametrize("style", ["wait_for_any", "asyncio.wait"])
async def test_first_arrival_wins_a_race_in_every_run(app, effects, style):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        if style == "wait_for_any":
            effects.append(
                [(await job.wait_for_any("decision", {"approve": bool, "reject": str})).name]
            )
        else:
            waits = {name: job.wait_for_signal(name) for name in ("approve", "reject")}
            effects.append(await first_of(**waits, timeout=job.sleep("deadline", "1m")))
        await job.sleep("nap", "1h")

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        await app.queue("q").pause()
        for name, value in [("reject", "no"), ("approve", True)]:
            await env.advance("1s")
            await handle.signal(name, value)
        await env.advance("2m")
        await app.queue("q").resume()
        await env.run_until_idle()
        assert [wait.name for wait in (await handle.why()).checkpoints] == ["nap"]
        await env.advance("1h")
    assert effects == [["reject"], ["reject"]]


@rule("10.9")
async def test_wait_that_loses_a_race_does_not_consume_its_message(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        winner = await first_of(a=job.receive("a", "left"), b=job.receive("b", "right"))
        return [winner, await job.receive("again", "left")]

    async with testing.env(app) as env:
        handle = await work.add(None, delay="1m")
        for name in ("right", "left"):
            await handle.send(name, name)
            await env.advance("1s")
        await env.advance("1m")
        assert await handle.result() == [["b"], "left"]


@rule("10.8")
async def test_gather_raises_the_same_error_in_every_run(app, effects):
    async def fail(error, delay_s):
        await asyncio.sleep(delay_s)
        raise error

    async def work(job: Job, args: None) -> None:
        try:
            await asyncio.gather(
                job.step("slow", fail, KeyError(), 0.05), job.step("fast", fail, OSError(), 0)
            )
        except (KeyError, OSError) as error:
            effects.append(type(error))
            await job.sleep("nap", "1s")

    await run_handler(app, work, max_attempts=1)
    assert effects == [OSError, OSError]


@rule("10.2")
async def test_job_fails_only_after_its_other_branches_have_finished(app, effects):
    async def decline():
        raise Fail("declined")

    async def pay(job):
        await asyncio.sleep(0.02)
        await job.step("b", asyncio.sleep, 0.02)
        await job.step("c", lambda: effects.append("c") or 1 / (len(effects) - 1))

    async def work(job: Job, args: None) -> None:
        await asyncio.gather(job.step("a", decline), pay(job))

    with pytest.raises(errors.JobFailed, match="declined"):
        await run_handler(app, work)
    assert effects == ["c", "c"]


@pytest.mark.parametrize("style", ["task group", "wait_for", "timeout"])
async def test_step_that_the_handler_cancelled_does_not_run_again(app, effects, style):
    async def slow():
        effects.append("slow")
        await asyncio.sleep(4 if len(effects) == 1 else 0)

    async def work(job: Job, args: None) -> str:
        try:
            if style == "task group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(job.step("slow", slow))
                    group.create_task(job.step("broken", int, "x"))
            elif style == "wait_for":
                await asyncio.wait_for(job.step("slow", slow), 0.5)
            else:
                async with asyncio.timeout(0.5):
                    await job.step("slow", slow)
        except (ExceptionGroup, TimeoutError) as error:
            await job.sleep("nap", "1s")
            return repr(getattr(error, "exceptions", ["timeout"]))
        return "finished"

    assert await run_handler(app, work, max_attempts=1) in (
        "['timeout']",
        "(ValueError(\"invalid literal for int() with base 10: 'x'\"),)",
    )
    assert effects == ["slow"]


@pytest.mark.parametrize(
    ("race", "name"),
    [
        (lambda wait: asyncio.wait_for(wait, 60), "asyncio.wait_for"),
        (lambda wait: asyncio.wait([asyncio.ensure_future(wait)], timeout=60), "asyncio.wait"),
    ],
)
async def test_real_timer_around_a_wait_logs_a_warning_that_names_the_call(app, race, name, caplog):
    async def work(job: Job, args: None) -> None:
        await race(job.sleep("nap", "1s"))

    await run_handler(app, work)
    assert f"the timeout of {name}() cannot cover 'nap'" in caplog.text


async def test_timeout_block_around_a_wait_logs_a_warning(app, caplog):
    async def work(job: Job, args: None) -> None:
        async with asyncio.timeout(60):
            await job.sleep("nap", "1s")

    await run_handler(app, work)
    assert "the timeout of asyncio.timeout() cannot cover 'nap'" in caplog.text


@rule("10.2")
@pytest.mark.parametrize("style", ["gather", "task", "thread"])
async def test_job_suspends_only_after_a_branch_in_plain_code_has_sent_its_request(
    app, effects, style
):
    async def ask(job):
        await (asyncio.to_thread(sum, range(500_000)) if style == "thread" else asyncio.sleep(0.05))
        await asyncio.gather(job.step("request", effects.append, "request"))

    @app.job(queue="q")
    async def work(job: Job, args: None) -> None:
        if style == "task":
            asking = asyncio.create_task(ask(job))
            await job.wait_for_signal("reply")
            await asking
        else:
            await asyncio.gather(job.wait_for_signal("reply"), ask(job))

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.run_until_idle()
        assert (await handle.state(), effects) == ("delayed", ["request"])


async def test_endless_task_delays_a_suspension_only_briefly_and_is_reported(
    app, monkeypatch, caplog
):
    monkeypatch.setattr(branches, "BACKGROUND_S", 0.3)

    async def heartbeat():
        while True:  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def work(job: Job, args: None) -> str:
        beating = asyncio.create_task(heartbeat())
        try:
            await job.sleep("nap", "1m")
        finally:
            beating.cancel()
        return "done"

    assert await run_handler(app, work) == "done"
    assert "still busy outside any step" in caplog.text
    assert "heartbeat, line" in caplog.text


@rule("10.5")
@pytest.mark.parametrize(("count", "limit", "most_starts"), [(200, 200, 12), (6, 3, 7)])
async def test_many_calls_wake_their_caller_only_a_few_times(app, count, limit, most_starts):
    @app.job(queue="q")
    async def part(job: Job, index: int) -> int:
        return index

    async def work(job: Job, args: None) -> list:
        semaphore = asyncio.Semaphore(limit)

        async def call(index):
            async with semaphore:
                return await job.call(f"part-{index}", part.spec(index, delay=f"{index}ms"))

        return [await asyncio.gather(*map(call, range(count))), job.starts]

    results, starts = await run_handler(app, work, "1m")
    assert (results, starts <= most_starts) == (list(range(count)), True)


async def test_sleep_until_a_time_ignores_its_argument_once_it_has_begun(app):
    @app.job(queue="q")
    async def work(job: Job, args: None) -> list:
        at = job.created_at + timedelta(hours=1)
        await job.sleep("remaining", at - env.now - timedelta(seconds=job.starts - 1))
        await job.sleep("past", job.created_at - env.now)
        replaying = job.replaying
        await job.sleep("datetime", at + timedelta(hours=1))
        return [(env.now - job.created_at).total_seconds(), replaying, job.replaying]

    async with testing.env(app) as env:
        handle = await work.add(None)
        await env.advance("3h")
        assert await handle.result() == [7_200, True, False]
        assert (await handle.info()).attempts == []


@rule("10.4")
async def test_signal_and_message_for_a_graph_reach_the_handler_that_waits_for_them(app):
    @app.job(queue="q")
    async def review(job: Job, args: None) -> list:
        return [await job.wait_for_signal("go"), await job.receive("note", "note")]

    graph = Graph()
    graph.step("review", review)
    async with testing.env(app) as env:
        flow = await app.add_flow(graph)
        await env.run_until_idle()
        with pytest.raises(errors.InvalidArgument, match="does not wait for a signal 'og'"):
            await flow.signal("og")
        await flow.signal("go", 1)
        await env.run_until_idle()
        await app.send(flow.id, "note", 2)
        assert await flow.result() == {"review": [1, 2]}


@rule("10.6")
async def test_retrying_a_completed_step_of_a_graph_restarts_its_handler(app, effects):
    @app.job(queue="q")
    async def report(job: Job, args: None) -> int:
        return await job.step("compute", lambda: effects.append(1) or len(effects))

    graph = Graph()
    graph.step("report", report)
    async with testing.env(app) as env:
        flow = await app.add_flow(graph)
        await flow.result()
        await report.handle((await env.jobs(report))[0].job_id).retry(force=True)
        assert await flow.result() == {"report": 2}
