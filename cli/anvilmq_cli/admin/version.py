"""The `anvilmq version` command."""

from typing import Annotated, Any

from anvilmq import __version__
from anvilmq.rpc import proto_values
from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import option
from anvilmq_cli.output.messages import describe_error
from anvilmq_cli.output.printer import Format
from anvilmq_common import time_text


async def version(
    cli: Cli,
    *,
    client: Annotated[
        bool, option("--client", "Print only the client version, without contacting the broker.")
    ] = False,
) -> int:
    """Print the client and broker versions.

    If the broker is unreachable, the client version is still printed and the exit code is 5.
    """
    if client:
        _print(cli, None)
        return exits.SUCCESS
    from anvilmq import errors

    try:
        async with cli.admin() as admin:
            info = await admin.get_server_info(pb.system.GetServerInfoRequest())
    except errors.CallError as error:
        _print(cli, None)
        raise exits.CommandExit(
            exits.for_error(error), f"error: {describe_error(error)}"
        ) from error
    _print(cli, info)
    return exits.SUCCESS


def _print(cli: Cli, info: pb.system.GetServerInfoResponse | None) -> None:
    output_format = cli.printer.format
    if output_format is Format.NAME:
        cli.terminal.out(__version__)
    elif output_format.is_table:
        cli.terminal.out(f"client   {__version__}")
        for line in _server_lines(info) if info is not None else ():
            cli.terminal.out(line)
    else:
        versions: dict[str, Any] = {"client": {"version": __version__}}
        cli.printer.value(
            versions | ({"server": cli.printer.as_json(info)} if info is not None else {})
        )


def _server_lines(info: pb.system.GetServerInfoResponse) -> list[str]:
    durability = proto_values.enum_label(pb.system.Durability, info.durability)
    facts = {
        "durability": durability,
        "namespace": info.namespace,
        "replica": info.replica,
        "leader": f"{info.leader} (epoch {info.epoch})" if info.leader else "",
        "up": time_text.short(info.now_at_ms - info.started_at_ms),
        "maintenance": (info.maintenance_reason or "on") if info.maintenance else "",
        "restore": "on hold until `anvilmq admin resume`" if info.restore_held_at_ms else "",
    }
    return [
        f"server   {info.version}",
        *(f"  {name}: {fact}" for name, fact in facts.items() if fact),
    ]
