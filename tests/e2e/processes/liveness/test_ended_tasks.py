"""A program that loses an essential task replaces it, exits or fails its liveness probe."""

import asyncio
import re

import pytest

from tests.e2e.processes.liveness import programs
from tests.e2e.processes.operator_ import runner_rig
from tests.support.waiting import until

broker = runner_rig.broker

REACTION_S = 60
"""The time within which the manual promises a reaction."""

WORKER_SESSION = ["anvilmq-session", "Session._read", "_write"]
ESSENTIAL = {
    "operator": [
        "watcher for .*",
        "Resync.run",
        "FlowPoller.run",
        "Notices.run",
        "Lag.run",
        "Program.run",
        "Program._audit",
        "Program._limit_shutdown",
        "Program._watchdog",
        "Program._restart_on_scope_change",
        "spawner of .*",
        "cleaner of .*",
        "credentials retriever",
        "multidimensional multitasker",
        "insights revision waiter",
        "admission .*",
        "daemon killer",
        "namespace observer",
        "resource observer",
        "poster of events",
        "stop-flag checker",
        "stop-flag waiter",
        "ultimate termination",
    ],
    "runner": [
        "Watches._watch",
        "Watches._follow",
        "Watches.run",
        "Cleaner.retire",
        "Cleaner.run",
        "Failures.run",
        "QuotaLine.run",
        "ManagedRunner.follow",
        "Worker.wait",
        "collect",
        "trim",
        "run.<locals>.wrapper",
        *WORKER_SESSION,
    ],
    "broker": [
        "Supervisor._send_heartbeats",
        "Supervisor._supervise",
        "Supervisor.run",
        "Process._keep_connected",
        "Process._monitor",
        "AioServer._server_main_loop",
        "AioServer._request_call",
        "run.<locals>.wrapper",
    ],
    "worker": [*WORKER_SESSION, "anvilmq-outbox"],
    "relay": ["anvilmq-outbox"],
    "dashboard": ["Server.serve", "dashboard"],
}
"""Patterns for the names of each program's tasks. CI ends the first one of each program."""
INESSENTIAL = [
    # These belong to a single request.
    "TimeLimit._expire",
    "_AioCall._handle_status_once_received",
    # This one serves kopf's peering, which is disabled.
    "pause-waiter for .*",
    # These only make a shutdown graceful.
    "startup/cleanup activities",
    "_shut_down",
]


def matching(tasks, pattern):
    return {task_id: name for task_id, name in tasks.items() if re.fullmatch(pattern, name)}


@pytest.mark.parametrize(
    ("name", "pattern"),
    [
        pytest.param(name, pattern, marks=[pytest.mark.thorough] if index else [])
        for name, patterns in ESSENTIAL.items()
        for index, pattern in enumerate(patterns)
    ],
)
async def test_ended_task_is_noticed(broker, name, pattern):
    async with programs.running(name, broker.url) as program:
        tasks = await until(program.tasks, lambda tasks: matching(tasks, pattern), interval=0.5)
        target = min(matching(tasks, pattern).values())
        assert await program.is_live()
        before = await program.tasks(end=target)

        async def has_reacted():
            replacements = matching(await program.tasks(), re.escape(target)).keys() - before.keys()
            return bool(replacements) or not await program.is_live()

        await until(has_reacted, timeout=REACTION_S, interval=1)


@pytest.mark.thorough
@pytest.mark.parametrize("name", programs.NAMES)
async def test_every_lasting_task_is_listed(broker, name):
    listed = "|".join([*ESSENTIAL[name], *INESSENTIAL])
    async with programs.running(name, broker.url) as program:

        async def unlisted():
            await asyncio.sleep(1)
            tasks = await program.tasks()
            return set(tasks.values()) - set(matching(tasks, listed).values())

        await until(unlisted, set())


@pytest.mark.parametrize(
    "code", [403, *(pytest.param(code, marks=pytest.mark.thorough) for code in (404, 503))]
)
async def test_operator_exits_once_the_api_server_has_refused_its_watches(broker, code):
    async with programs.running("operator", broker.url) as program:
        await until(lambda: len(program.api.watches), 8)
        program.api.fail(code, times=1_000_000)
        program.api.close()
        await until(program.is_live, False, interval=1)
        await until(program.process.poll, 1, timeout=REACTION_S)
