"""Python triggers, suspends and parameterizes a scheduler as the CLI does."""

from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest

from anvilmq import Anvil, Graph, Job, errors, testing
from anvilmq.graphs import Template, param, run_date


class Billing:
    def __init__(self):
        self.app = Anvil()
        self.payloads = []

        @self.app.job(queue="billing")
        async def bill(day: str | None) -> None:
            self.payloads.append(day)

        self.bill = bill

    async def store_template(self):
        graph = Graph("billing")
        graph.step("bill", self.bill, param("day"))
        await self.app.store_template("billing", graph, parameters={"day": str})


@pytest.fixture
def billing():
    return Billing()


@pytest.mark.parametrize("payload", ["2026-12-24", None])
async def test_trigger_replaces_the_payload_of_one_run(billing, payload):
    async with testing.env(billing.app) as env:
        await billing.app.schedule("bill", billing.bill.spec("today"), every="1h")
        await billing.app.trigger("bill", payload=payload)
        await env.advance("1h")
    assert billing.payloads == [payload, "today"]


async def test_trigger_replaces_the_parameters_of_one_run(billing):
    async with testing.env(billing.app) as env:
        await billing.store_template()
        await billing.app.schedule("bill", "billing", parameters={"day": run_date}, every="1h")
        await billing.app.trigger("bill", parameters={"day": date(2026, 12, 24)})
        await env.advance("1h")
    assert billing.payloads == ["2026-12-24", "2027-01-15"]


async def test_trigger_rejects_inputs_that_the_scheduler_cannot_use(billing):
    async with testing.env(billing.app):
        await billing.app.schedule("bill", billing.bill.spec("today"), every="1h")
        with pytest.raises(errors.InvalidArgument, match="has no parameters"):
            await billing.app.trigger("bill", parameters={"day": "2026-12-24"})
        with pytest.raises(TypeError, match="payload must be a JSON value, got bytes"):
            await billing.app.trigger("bill", payload=b"\xff")


async def test_trigger_does_not_send_a_payload_past_the_codec():
    class Reversal:
        def encode(self, data, content_type):
            return data[::-1], content_type

        decode = encode

    with pytest.raises(TypeError, match="cannot use the app's codec"):
        await Anvil(codec=Reversal()).trigger("bill", payload="secret")


async def test_suspended_scheduler_adds_nothing_until_it_is_resumed(billing):
    async with testing.env(billing.app) as env:
        await billing.app.schedule("bill", billing.bill.spec("today"), every="1h")
        assert (await billing.app.suspend_schedule("bill")).suspended
        await env.advance("150m")
        assert not (await billing.app.resume_schedule("bill")).suspended
        assert billing.payloads == []
        await env.advance("30m")
    assert billing.payloads == ["today"]


@pytest.mark.parametrize("day", [run_date, "$(run.date)"], ids=["reference", "text"])
async def test_scheduled_template_gets_the_date_of_its_run(billing, day):
    async with testing.env(billing.app) as env:
        await billing.store_template()
        await billing.app.schedule("bill", Template("billing", {"day": day}), cron="0 2 * * *")
        await env.advance("24h")
    assert billing.payloads == ["2027-01-16"]


async def test_parameters_cannot_be_given_twice(billing):
    with pytest.raises(TypeError, match="pass the parameters to Template"):
        await billing.app.schedule("bill", Template("billing"), parameters={}, every="1h")


def test_stub_has_the_times_and_local_dates_of_its_ticks():
    monday = datetime(2027, 1, 18, 0, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    job = Job.stub(tick_at=monday, previous_tick_date=date(2027, 1, 15))
    assert job.tick_at == datetime(2027, 1, 17, 23, 30, tzinfo=UTC)
    assert job.tick_date == date(2027, 1, 18)
    assert job.previous_tick_date == date(2027, 1, 15)


def test_stub_rejects_a_time_without_a_zone():
    with pytest.raises(ValueError, match=r"tick_at.*must have a time zone"):
        Job.stub(tick_at=datetime.fromisoformat("2027-01-18T00:30"))
