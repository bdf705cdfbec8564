"""Cancels a durable job with branches in a Python whose asyncio has one name changed, and prints
what happened.

Its argument is the name to change.
"""

import importlib.machinery
import json
import re
import sys


def rename(name):
    """Make this process load asyncio from its Python source, with the name replaced."""
    assert "asyncio" not in sys.modules
    sys.modules["_asyncio"] = None
    loader = importlib.machinery.SourceFileLoader
    original = loader.get_code

    def get_code(self, module):
        if module.partition(".")[0] != "asyncio":
            return original(self, module)
        return compile(
            re.sub(rf"\b{name}\b", f"{name}_renamed", self.get_source(module)), self.path, "exec"
        )

    loader.get_code = get_code


async def cancel_job():
    app, effects = Anvil(), []

    @app.job(queue="q")
    async def book(job: Job, is_concurrent: bool) -> None:
        await job.compensate_on_cancel()
        if is_concurrent:
            await asyncio.gather(
                job.wait_for_signal("room"), job.wait_for_signal("flight"), return_exceptions=True
            )
        else:
            await job.wait_for_signal("room")
        await job.step("publish", effects.append, "publish")

    async with testing.env(app) as env:
        handles = [await book.add(is_concurrent) for is_concurrent in (False, True)]
        await env.run_until_idle()
        for handle in handles:
            await handle.cancel()
        await env.advance("10s")
        states = [await handle.state() for handle in handles]
        return {
            "states": states,
            "effects": effects,
            "held": "".join(job.blocked.message for job in await env.jobs()),
        }


if __name__ == "__main__":
    rename(sys.argv[1])
    import asyncio

    from anvilmq import Anvil, Job, testing

    print(json.dumps(asyncio.run(cancel_job())))
