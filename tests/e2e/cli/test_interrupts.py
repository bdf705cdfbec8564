"""Interrupting commands with Ctrl-C."""

import json
import signal

from tests.e2e.cli.commands import Commands
from tests.support.rules import rule


@rule("2.1")
def test_interrupted_load_can_be_resumed(commands: Commands) -> None:
    count = 20_000
    (commands.directory / "jobs.jsonl").write_text(
        "".join(f"{number}\n" for number in range(count))
    )
    arguments = ("load", "cut", "jobs.jsonl", "--name", "n", "-o")
    with commands.start(*arguments, "name") as loading:
        loading.read_line("stdout")
        stopped = loading.stop(signal.SIGINT)
    assert stopped.code == 130, stopped
    assert "Run the same command to resume without duplicates." in stopped.err
    rest = commands.run(*arguments, "json")
    assert rest.code == 0, rest
    counts = json.loads(rest.out)
    assert counts["added"] + counts["existing"] == count
    assert counts["existing"] > 0
    assert counts["added"] > 0


def test_wait_exits_on_sigint(commands: Commands) -> None:
    job_id = commands.run("add", "waited", "n").out.strip()
    with commands.start("job", "wait", job_id, "--log") as waiting:
        # The signal may arrive before Python installs its handler, so either exit status is valid.
        assert waiting.stop(signal.SIGINT).code in (130, -signal.SIGINT)
