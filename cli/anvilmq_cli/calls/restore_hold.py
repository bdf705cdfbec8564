"""Warns that a broker is on hold, in the commands whose status columns cannot show it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from anvilmq_cli import pb

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq_cli.context import Cli


async def warn(cli: Cli, admin: Admin) -> None:
    """Print a warning beside a table if the broker is on hold after a restore."""
    if (
        cli.printer.format.is_table
        and (await admin.get_server_info(pb.system.GetServerInfoRequest())).restore_held_at_ms
    ):
        cli.terminal.error(
            "warning: the broker is on hold after a restore, so no jobs start until `anvilmq admin resume`"
        )
