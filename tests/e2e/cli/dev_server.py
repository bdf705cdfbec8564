"""Starts `anvilmq dev`."""

from tests.e2e.cli.commands import Commands, Running


def start_dev(commands: Commands, *arguments: str) -> tuple[Running, dict[str, str]]:
    """Start `anvilmq dev`, wait until it is ready, and return the process and its startup
    banner.
    """
    running = commands.start("dev", "--port", "0", *arguments)
    banner = dict(running.read_line("stdout").split(maxsplit=1) for _ in range(4))
    commands.environment["ANVILMQ_URL"] = banner["broker"]
    return running, banner
