"""The same deployments, rollback and cancellation have the same side effects on Temporal and on
AnvilMQ.
"""

import asyncio
import functools

import pytest

from tests.support.waiting import until


@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", ["Temporal", "AnvilMQ"])
async def test_deployment_rollback_and_cancellation(name, tmp_path):
    from tests.e2e.temporal import engines

    async def expect(order, state, effects):
        while (await engine.state(order), engines.EFFECTS[order]) != (state, effects.split()):
            assert effects.startswith(" ".join(engines.EFFECTS[order])), order
            await asyncio.sleep(0.1)

    engines.EFFECTS.clear()
    rejected = [f"rejected-{number}" for number in range(8)]
    async with getattr(engines, name)().serve(tmp_path) as engine:
        async with engine.worker("first"):
            for order in ("old", "paid", "cancelled"):
                await engine.start(order)
                await expect(order, "waiting", "charge pack")

        async with engine.worker("retyped"):
            await engine.signal("paid", "in-stock", True)
            await expect("paid", "held", "charge pack")

        async with engine.worker("patched"):
            await engine.signal("old", "in-stock", True)
            for order in ("old", "paid"):
                await expect(order, "completed", "charge pack ship")
            for order in ("approved", *rejected):
                await engine.start(order)
                await engine.signal(order, "in-stock", True)
                await expect(order, "waiting", "charge ask")
            async with engine.worker("first"):
                for order in rejected:
                    await engine.signal(order, "approved", False)
                for order in rejected:
                    await until(
                        functools.partial(engine.state, order),
                        lambda state: state in ("held", "completed"),
                    )
            for order in rejected:
                await expect(order, "completed", "charge ask")

        async with engine.worker("first"):
            await engine.signal("approved", "approved", True)
            await expect("approved", "held", "charge ask")

        async with engine.worker("patched"):
            await expect("approved", "completed", "charge ask pack ship")
            await engine.signal("cancelled", "in-stock", False)
            await expect("cancelled", "waiting", "charge pack reserve")
            await engine.cancel("cancelled")
            await expect("cancelled", "cancelled", "charge pack reserve release refund")
