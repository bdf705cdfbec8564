"""Moves a stopped broker's data between stores. Importing this requires the `postgres` extra."""

from collections.abc import Mapping
from typing import Final

import msgspec

from anvilmq_broker.app.settings import read_for_migration
from anvilmq_broker.domain.errors import StartupError
from anvilmq_broker.transfer.migrate import Options, Result, TargetReady, check_target, migrate
from anvilmq_cli import exits
from anvilmq_cli.admin.phases import Phases
from anvilmq_cli.context import Cli
from anvilmq_cli.output.printer import Format
from anvilmq_common.settings import SettingsInvalid

_EXIT_CODES: Final = {
    "database_url_invalid": exits.USAGE,
    "source_missing": exits.NOT_FOUND,
    "target_not_empty": exits.CONFLICT,
    "store_migrated": exits.CONFLICT,
    "migration_incomplete": exits.CONFLICT,
    "database_in_use": exits.CONFLICT,
    "data_folder_in_use": exits.CONFLICT,
    "database_unreachable": exits.UNREACHABLE,
    "database_auth_failed": exits.DENIED,
}


def migrate_store(cli: Cli, to: str, flags: Mapping[str, str | None], *, check_only: bool) -> None:
    """Run or check a migration and print the result. Unset flags are read from the broker's
    environment variables.
    """
    result: Result | TargetReady
    try:
        options = Options.from_settings(to, read_for_migration(flags))
        if check_only:
            result = check_target(options)
        else:
            with Phases(cli.terminal, cli.clock) as phases:
                result = migrate(options, lambda progress: phases.count(*progress, unit="rows"))
    except SettingsInvalid as error:
        raise exits.CommandExit(exits.USAGE, f"error: {error}") from error
    except StartupError as error:
        raise exits.CommandExit(
            _EXIT_CODES.get(error.reason, exits.FAILED), f"error: {error}"
        ) from error
    if cli.printer.format.is_table:
        cli.terminal.out(str(result))
    elif cli.printer.format is Format.NAME:
        cli.terminal.out(result.store)
    else:
        cli.printer.value(msgspec.to_builtins(result))
