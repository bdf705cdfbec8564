"""The operator process serves the available kinds and namespaces, and picks up the others when they
appear.
"""

import asyncio
import sys

from tests.support.waiting import until
from tests.unit.operator_.fake_api import serving
from tests.unit.operator_.harness import make_scheduler, write_kubeconfig


async def test_missing_queue_crd_and_namespace_do_not_stop_the_operator(tmp_path):
    namespaces = [f"team-{number}" for number in range(50)]

    async with serving() as api:
        api.served.remove("Queue")
        api.denied_namespaces = {"team-7"}
        scheduler = api.put("JobScheduler", make_scheduler(), "team-49")
        flags = [
            f"--kubeconfig={write_kubeconfig(tmp_path, api.url)}",
            *("--manager=a/b", "--broker-image=broker:1", "--broker-address=127.0.0.1:1"),
            *("--http-address=127.0.0.1:0", "--resync-seconds=1"),
            *(f"--watch-namespace={name}" for name in namespaces),
        ]
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "anvilmq_operator", *flags
        )
        try:
            await until(
                lambda: (process.returncode, len(api.watches), "status" in scheduler),
                (None, 49 * 7, True),
            )
            api.served.add("Queue")
            api.denied_namespaces.clear()
            await until(lambda: (process.returncode, len(api.watches)), (None, 50 * 8))
        finally:
            process.kill()
            await process.wait()
    assert set(api.authorizations) == {"Bearer laptop"}
