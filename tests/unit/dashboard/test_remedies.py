"""A refused retry names a remedy that works in the interface that shows it."""

import pytest

from anvilmq import Anvil, errors, testing
from anvilmq_dashboard.presentation import remedies


async def test_refused_retry_has_a_remedy_for_the_cli_the_sdks_and_the_dashboard():
    app = Anvil()

    @app.job(queue="mail")
    async def send(job, address: str) -> None:
        pass

    async with testing.env(app):
        handle = await send.add("ada@example.com")
        await handle.result()
        with pytest.raises(errors.JobStateConflict) as caught:
            await handle.retry()
    assert "to retry it anyway, use --force, or the option `force` in an SDK" in str(caught.value)
    on_page = remedies.with_buttons(caught.value)
    assert "to retry it anyway, reload its own page and click “Retry”" in on_page
    assert "force" not in on_page
