"""A scheduled job has no references, so one in its payload is a mistake."""

import pytest

from anvilmq import Anvil, errors, testing


async def test_reference_in_a_payload_is_rejected_unless_it_is_escaped():
    app, days = Anvil(), []

    @app.job(queue="billing")
    async def bill(day: str) -> None:
        days.append(day)

    async with testing.env(app) as env:
        with pytest.raises(ValueError, match=r"would stay as text.*job\.tick_date"):
            await app.schedule("bill", bill.spec("$(run.date)"), every="1h")
        await app.schedule("bill", bill.spec("$$(run.date) $(date) $$"), every="1h", limit=1)
        await env.advance("1h")
    assert days == ["$(run.date) $(date) $$"]


async def test_expression_of_another_system_is_rejected(app):
    async with testing.env(app, work=False):
        with pytest.raises(errors.InvalidArgument, match="Write weekdays as names"):
            await app.schedule("bill", app.ref("billing", "bill").spec(None), cron="0 0 9 ? * 2-6")
