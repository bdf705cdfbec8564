"""`queue list`, `doctor`, the dashboard and resource status agree on each unhealthy situation."""

import asyncio
import json
import re
from contextlib import asynccontextmanager

import pytest

from anvilmq._transport.channel import Channel
from anvilmq._transport.clock import SystemClock
from anvilmq.admin import Admin
from anvilmq_cli import main
from anvilmq_cli.context import Environment
from anvilmq_cli.output.terminal import Terminal
from anvilmq_operator.plan import blockers
from anvilmq_operator.plan.schedulers import run_health
from anvilmq_proto.v1.scheduler_service_pb2 import GetSchedulerRequest
from tests.support import problem_reference
from tests.support.situations import SITUATIONS
from tests.unit.cli.shell import Stream


async def cli(site, *arguments):
    @asynccontextmanager
    async def open_admin(_):
        channel = Channel(site.settings)
        yield Admin(channel, timeout_s=60)
        await channel.close()

    out = Stream()
    environment = Environment(Terminal(Stream(), out, Stream()), open_admin, SystemClock)
    await asyncio.to_thread(main.run, [*arguments, "--url", site.settings.address], environment)
    return out.buffer.getvalue().decode()


async def badge(site, path):
    text = (await site.http.get(path)).text
    return re.search(r'class="badge [^>]*>([^<]*)', text)[1].strip().lower().replace(" ", "_")


@pytest.mark.parametrize("situation", SITUATIONS, ids=lambda situation: situation.name)
async def test_every_tool_reports_the_situation(site, situation):
    name = situation.name
    await situation.create(site)
    await situation.arrange(site, name)

    assert (await cli(site, "queue", "list")).splitlines()[1].split()[:2] == [
        name,
        situation.queue_list,
    ]
    report = json.loads(await cli(site, "doctor", "-o", "json"))
    # Another test checks `situation.alerts` against Prometheus.
    documented = [problem_reference.KINDS[problem["kind"]].alerts for problem in report["problems"]]
    assert situation.alerts <= set().union(*documented)
    assert all(alerts & situation.alerts for alerts in documented if alerts)
    findings = report["checks"]
    naming = {
        one["check"]
        for one in findings
        if one["status"] != "ok" and one["detail"].split()[1:2] == [name]
    }
    assert naming == situation.doctor
    assert await badge(site, f"/queue?name={name}") == situation.dashboard_queue
    assert await badge(site, f"/scheduler?name={name}") == situation.dashboard_scheduler

    scheduler = (await site.admin.get_scheduler(GetSchedulerRequest(name=name))).scheduler
    blocker = blockers.of(await site.job(scheduler.last_job_id))
    assert run_health.condition(scheduler.health, blocker).reason == situation.run_reason
