"""The plugin's entry point, which adds kubectl's cluster options to every CLI command."""

import shlex
import sys
from contextlib import ExitStack
from functools import cache, partial
from inspect import Parameter
from typing import Annotated, Any, Final, NoReturn

import typer

from anvilmq_cli.connections import Connection, open_admin
from anvilmq_cli.context import Cli, Environment
from anvilmq_cli.input.options import DryRun, Yes, argument, option
from anvilmq_cli.main import (
    build_app,
    reduce_garbage_collection,
    run,
    selected_command,
    system_clock,
)
from anvilmq_cli.output.terminal import Terminal
from anvilmq_cli.plugin.flow_runs import find_flow
from anvilmq_cli.plugin.kubectl import Kubectl
from anvilmq_cli.plugin.missing import broker_outage, lost_data, unapplied_resource
from anvilmq_cli.plugin.operator_check import operator_problem
from anvilmq_cli.plugin.pools import pool_reports
from anvilmq_cli.plugin.status import print_status
from anvilmq_cli.plugin.tunnel import open_tunnel
from anvilmq_cli.registration import register, with_signature

_CLUSTER_OPTIONS: Final = {
    "-n --namespace NAME": "Namespace of the broker. Defaults to the namespace of the current context.",
    "--context NAME": "The kubeconfig context to use.",
    "--kubeconfig FILE": "The kubeconfig file to use.",
    "--as USER": "Kubernetes user to impersonate.",
    "--as-group GROUP": "Kubernetes group to impersonate. Can be repeated.",
}


def main() -> NoReturn:
    """Run the `kubectl-anvilmq` console script."""
    reduce_garbage_collection(sys.argv[1:])
    kubectl = Kubectl()
    terminal = Terminal(program=lambda: shlex.join(["kubectl", "anvilmq", *kubectl.flags]))
    with ExitStack() as stack:

        @cache
        def resolve(options: Connection) -> Connection:
            """Open a tunnel to the cluster's broker on first use, and keep it open until the
            command ends.
            """
            return stack.enter_context(open_tunnel(kubectl, terminal, options))

        environment = Environment(
            terminal,
            open_admin,
            system_clock,
            resolve,
            partial(operator_problem, kubectl),
            partial(pool_reports, kubectl),
            partial(unapplied_resource, kubectl),
            partial(find_flow, kubectl),
            partial(broker_outage, kubectl),
            partial(lost_data, kubectl),
        )
        command = build_command(kubectl, selected_command(sys.argv[1:]))
        sys.exit(run(sys.argv[1:], environment, command, "kubectl anvilmq"))


def build_command(kubectl: Kubectl, only: str | None = None) -> Any:
    """Build the plugin's command tree. Parsing a command line stores its cluster options in
    `kubectl`.
    """

    def status(cli: Cli) -> int:
        """Show the Broker's conditions, pod, volume and recent warnings, and the WorkerPools.

        This works while the broker is down. The exit code is 1 if the Broker is not ready, stalled
        or unreachable, if it may have lost its data, if a pool is not ready or has failed its
        upgrade, if notices cannot be sent, or if the operator is not running.
        """
        return print_status(cli, kubectl)

    async def restore(
        cli: Cli,
        backup: Annotated[
            str | None,
            argument("[BACKUP]", "File name of a backup, or replaced/ID. Omit it to list them."),
        ] = None,
        *,
        hold: Annotated[
            bool,
            option("--hold", "Start no job and pass no timeout or tick until `admin resume`."),
        ] = False,
        dry_run: DryRun = False,
        yes: Yes = False,
    ) -> None:
        """Replace the broker's database with a backup, or list the backups.

        The backup is verified first, and the current database is kept on the volume. The operator
        performs the restore once, even if this command is interrupted. The exit code is 1 if the
        backup cannot be restored.
        """
        from anvilmq_cli.plugin import restore as command

        await command.restore(cli, kubectl, backup, hold=hold, dry_run=dry_run, yes=yes)

    app = build_app(only, is_plugin=True)
    register(app, "restore", restore)
    register(app, "status", status, prints_data=False, connects=False)
    command = typer.main.get_command(app)
    _add_options(
        command, [_cluster_option(kubectl, usage, text) for usage, text in _CLUSTER_OPTIONS.items()]
    )
    return command


def _cluster_option(kubectl: Kubectl, usage: str, text: str) -> Any:
    """Build an option that can be attached to any command. Typer creates options only from function
    signatures.
    """
    flag = usage.split()[-2]

    def store(values: list[str] | None) -> None:
        kubectl.options.setdefault(flag, []).extend(values or ())

    declaration = option(usage, text, expose_value=False, callback=store)
    parameter = Parameter(
        f"kubectl{flag.replace('-', '_')}",
        Parameter.KEYWORD_ONLY,
        default=None,
        annotation=Annotated[list[str] | None, declaration],
    )
    app = typer.Typer(add_completion=False)
    app.command()(with_signature(lambda: None, [parameter]))
    return typer.main.get_command(app).params[0]


def _add_options(command: Any, options: list[Any]) -> None:
    for parameter in command.params:
        # As in every kubectl command, -n selects the namespace. Other options keep their long
        # names.
        parameter.opts = [flag for flag in parameter.opts if flag != "-n"]
        if "--url" in parameter.opts:
            parameter.hidden = True
    command.params = [*command.params, *options]
    for subcommand in getattr(command, "commands", {}).values():
        _add_options(subcommand, options)
