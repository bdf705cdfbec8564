"""The plugin's entry point, which adds kubectl's cluster options to every CLI command."""

import shlex
import sys
from collections.abc import Callable
from contextlib import ExitStack
from functools import cache, partial
from typing import Annotated, Final, NoReturn

import click

from anvilmq_cli.command_tree import build_root
from anvilmq_cli.connections import Connection, open_admin
from anvilmq_cli.context import Cli, Environment
from anvilmq_cli.input.options import DryRun, Yes, argument, option
from anvilmq_cli.main import reduce_garbage_collection, run, system_clock
from anvilmq_cli.output.terminal import Terminal
from anvilmq_cli.plugin.flow_runs import find_flow
from anvilmq_cli.plugin.kubectl import Kubectl
from anvilmq_cli.plugin.missing import broker_outage, lost_data, unapplied_resource
from anvilmq_cli.plugin.operator_check import operator_problem
from anvilmq_cli.plugin.pools import pool_reports
from anvilmq_cli.plugin.status import print_status
from anvilmq_cli.plugin.tunnel import open_tunnel
from anvilmq_cli.registration import Group, register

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
        sys.exit(run(sys.argv[1:], environment, build_command(kubectl), "kubectl anvilmq"))


def build_command(kubectl: Kubectl) -> click.Command:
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

    root = build_root()
    # `try` runs on this machine, but would appear to run in the cluster.
    del root.builders["try"]
    register(root, "restore", restore)
    register(root, "status", status, prints_data=False, connects=False)
    options = [_cluster_option(kubectl, usage, text) for usage, text in _CLUSTER_OPTIONS.items()]
    return _build_with_options(lambda: root, options)


def _cluster_option(kubectl: Kubectl, usage: str, text: str) -> click.Option:
    *flags, metavar = usage.split()

    def store(_context: click.Context, _option: click.Parameter, values: tuple[str, ...]) -> None:
        kubectl.options.setdefault(flags[-1], []).extend(values)

    return click.Option(
        flags, metavar=metavar, help=text, multiple=True, expose_value=False, callback=store
    )


def _build_with_options(
    build: Callable[[], click.Command], options: list[click.Option]
) -> click.Command:
    """Build a command, and add the cluster options to it and to each of its subcommands."""
    command = build()
    for parameter in command.params:
        # As in every kubectl command, -n selects the namespace. Other options keep their long
        # names.
        parameter.opts = [flag for flag in parameter.opts if flag != "-n"]
        if isinstance(parameter, click.Option) and "--url" in parameter.opts:
            parameter.hidden = True
    command.params += options
    if isinstance(command, Group):
        for name, build_subcommand in command.builders.items():
            command.builders[name] = partial(_build_with_options, build_subcommand, options)
    return command
