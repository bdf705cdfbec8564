"""`anvilmq monitor` as a process, with a real broker and a real receiver."""

import asyncio
import signal
from contextlib import AsyncExitStack

import pytest

from tests.e2e.cli.commands import Commands
from tests.support.chat import running_chat
from tests.support.dashboard_site import running_site
from tests.support.waiting import until

FAST = ("monitor", "--interval=100ms", "--settle=1s", "--name=shop")


async def test_failure_and_outage_are_reported_once_across_a_restart(tmp_path):
    async with running_chat() as chat, AsyncExitStack() as broker:
        site = await broker.enter_async_context(running_site())
        commands = Commands(site.settings.address, tmp_path)
        commands.environment |= {
            "ANVILMQ_TOKEN": "viewer-token",
            "ANVILMQ_NOTICE_URL": chat.url,
            "ANVILMQ_NOTICE_AUTHORIZATION": "Bearer of-the-chat",
            "XDG_CONFIG_HOME": str(tmp_path),
        }
        await site.add_failed("payouts")
        with commands.start(*FAST) as first:
            await until(lambda: chat.notices, description="the failure is reported")
            assert (await asyncio.to_thread(first.stop, signal.SIGTERM)).code == 0
        await site.add_failed("mail")
        with commands.start(*FAST):
            await until(lambda: chat.notices[1:], description="the second failure is reported")
            await broker.aclose()
            await until(lambda: chat.notices[2:], description="the outage is reported")
    assert chat.changes() == [
        ("payouts", "FailedJobs"),
        ("mail", "FailedJobs"),
        ("shop", "Unreachable"),
    ]
    assert set(chat.authorizations) == {"Bearer of-the-chat"}


async def test_test_notice_uses_the_file_and_reports_a_refusal_without_the_url(tmp_path):
    commands = Commands("localhost:1", tmp_path)
    arguments = ("monitor", "--test", "--notice-url-file=url", "--format=text", "--name=shop")
    async with running_chat() as chat:
        (tmp_path / "url").write_text(f"{chat.url}\n")
        assert (await asyncio.to_thread(commands.run, *arguments)).code == 0
        assert chat.notices == [{"text": "AnvilMQ broker `shop`:\nThis is a test notice."}]
        chat.response = {"status": 404}
        result = await asyncio.to_thread(commands.run, *arguments)
    assert result.code == 1
    assert "status 404" in result.err
    assert "T0PSECRET" not in result.err


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--name=shop", "or set ANVILMQ_NOTICE_URL"),
        ("--notice-url-file=url", "must have an HTTP or HTTPS URL"),
        ("--notice-url-file=https://chat.invalid/T0PSECRET", "cannot read the file"),
        ("--format=xml", "must be one of json, text, teams"),
        ("--interval=0s", "must be at least 100ms"),
    ],
)
def test_invalid_options_are_reported_without_the_url(tmp_path, option, message):
    (tmp_path / "url").write_text("chat.invalid/T0PSECRET")
    result = Commands("localhost:1", tmp_path).run("monitor", option)
    assert result.code == 2
    assert message in result.err
    assert "T0PSECRET" not in result.err
