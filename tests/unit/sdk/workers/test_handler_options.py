"""Options on a handler apply to jobs from other clients, or cause a warning."""

import asyncio

import pytest

from anvilmq import Anvil, exponential, testing
from anvilmq_proto.v1 import types_pb2 as types
from tests.support.rules import rule


def hanging_job(**options):
    app = Anvil()

    @app.job(queue="q", **options)
    async def charge(job, args):
        await asyncio.Event().wait()

    return app, charge, app.ref("q", "charge")


@rule("1.15")
@pytest.mark.parametrize("max_attempts", [1, 5])
async def test_a_scheduled_job_gets_the_handlers_attempt_limit_and_timeout(max_attempts, caplog):
    app, _, foreign = hanging_job(max_attempts=max_attempts, attempt_timeout="1s")
    async with testing.env(app) as env:
        await app.schedule("monthly", foreign.spec(None), cron="@manual")
        await app.trigger("monthly")
        await env.advance("30s")
        (job,) = await env.jobs()
    assert (job.starts, job.finish_reason) == (max_attempts, types.FINISH_REASON_ATTEMPT_TIMEOUT)
    assert "handler_options_not_applied" not in caplog.text


@rule("1.15")
async def test_the_job_overrides_the_handler_which_overrides_the_queue():
    app, charge, foreign = hanging_job(max_attempts=1)
    async with testing.env(app) as env:
        await app.queue("q").update(defaults={"max_attempts": 7})
        await foreign.add(None)
        await app.add_flow(foreign.spec(None))
        await foreign.add(None, max_attempts=3)
        await app.add_flow(foreign.spec(None, max_attempts=3))
        await foreign.add(None, max_attempts=7)
        await charge.add(None, max_attempts=None)
        await env.run_until_idle()
        assert [job.policy.max_attempts for job in await env.jobs()] == [1, 1, 3, 3, 7, 7]


@pytest.mark.parametrize("from_definition", [False, True])
async def test_other_options_cause_one_warning_unless_the_scheduler_has_them(
    from_definition, caplog
):
    options = {
        "backoff": exponential("7s", jitter=0.1),
        "priority": 4,
        "expires_after": "1h",
        "retain_failed": "1h",
    }
    app, charge, foreign = hanging_job(max_attempts=1, **options)
    async with testing.env(app) as env:
        await app.schedule(
            "monthly", (charge if from_definition else foreign).spec(None), cron="@manual"
        )
        await app.trigger("monthly")
        await app.trigger("monthly")
        await env.run_until_idle()
    warnings = [
        message.partition(".")[0] for message in caplog.messages if "not_applied" in message
    ]
    assert warnings == (
        [] if from_definition else [f"handler_options_not_applied: q/charge: {', '.join(options)}"]
    )


async def test_a_limit_that_the_broker_would_reject_does_not_stop_the_worker(caplog):
    app, _, foreign = hanging_job(max_attempts=5_000)
    async with testing.env(app) as env:
        await foreign.add(None)
        await env.run_until_idle()
        assert len(await env.jobs(state="active")) == 1
    assert "at most 1000 attempts" in caplog.text


async def test_scheduler_with_the_options_does_not_hide_one_without_them(caplog):
    app, charge, foreign = hanging_job(backoff=exponential("7s"))
    async with testing.env(app) as env:
        await app.schedule("from-python", charge.spec(None), cron="@manual")
        await app.schedule("from-yaml", foreign.spec(None), cron="@manual")
        for name in ("from-python", "from-yaml", "from-yaml"):
            await app.trigger(name)
            await env.run_until_idle()
    (warning,) = [message for message in caplog.messages if "not_applied" in message]
    assert warning.endswith(
        "q/charge: backoff. Set these options in the job template of scheduler 'from-yaml'."
    )


async def test_handler_is_compared_with_at_most_twenty_schedulers(app, caplog):

    @app.job(queue="q", backoff=exponential("7s"))
    async def charge(job, args):
        pass

    async with testing.env(app) as env:
        for number in range(21):
            await app.schedule(f"s{number}", app.ref("q", "charge").spec(None), cron="@manual")
            await app.trigger(f"s{number}")
        await env.run_until_idle()
    assert caplog.text.count("handler_options_not_applied") == 20


async def test_job_with_a_shorter_lease_causes_one_warning_whose_advice_works(caplog):
    app, _, foreign = hanging_job(lease="10m")
    async with testing.env(app) as env:
        first = await foreign.add(None)
        await foreign.add(None)
        await env.run_until_idle()
        await app.queue("q").update(defaults={"lease": "600s"})
        await foreign.add(None)
        assert [job.policy.lease_ms for job in await env.jobs()] == [30_000, 30_000, 600_000]
    assert [message for message in caplog.messages if "not_applied" in message] == [
        (
            f"handler_options_not_applied: q/charge: lease. Job {first.id} was added with a lease of 30s. "
            "If that job set no lease itself, and the queue's is under 600s, "
            "run `anvilmq queue set q --lease 600s`, "
            "or set spec.jobDefaults.leaseSeconds to 600 if a Queue resource manages the queue."
        )
    ]


async def test_job_with_the_handlers_lease_or_a_longer_one_causes_no_warning(caplog):
    app, charge, foreign = hanging_job(lease="10m")
    async with testing.env(app) as env:
        await charge.add(None)
        await foreign.add(None, lease="20m")
        await env.run_until_idle()
        assert len(await env.jobs(state="active")) == 2
    assert "not_applied" not in caplog.text


async def test_advised_lease_suits_every_handler_of_the_queue(caplog):
    app, _, foreign = hanging_job(lease="90s")

    @app.job(queue="q", lease="20m")
    async def export(job, data: None) -> None: ...

    async with testing.env(app) as env:
        await foreign.add(None)
        await env.run_until_idle()
    assert "`anvilmq queue set q --lease 1200s`" in caplog.text
