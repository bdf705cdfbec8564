"""A job that failed long ago is still there, and a retry by filter includes it only on request."""

from anvilmq import Anvil, Fail, testing
from tests.support.rules import rule


@rule("1.12")
async def test_payout_that_failed_a_month_ago_is_paid_by_a_retry_that_includes_old_failures():
    app = Anvil()
    outcomes = iter([Fail("the bank is unavailable"), None])

    @app.job(queue="payouts")
    async def pay(account: str) -> str:
        if error := next(outcomes):
            raise error
        return f"paid {account}"

    async with testing.env(app) as env:
        handle = await pay.add("DE-17")
        await env.run_until_idle()
        await env.advance("30d")
        skipped = await app.queue("payouts").retry_jobs()
        assert (skipped.changed, skipped.skipped, skipped.old_failures) == (0, 1, 1)
        assert (await app.queue("payouts").retry_jobs(include_old=True)).changed == 1
        await env.run_until_idle()
        assert await handle.result() == "paid DE-17"
