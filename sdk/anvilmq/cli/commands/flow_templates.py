"""Commands about flow templates. `lint` and `render` need no broker."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Annotated, Unpack

import typer

from anvilmq import _times
from anvilmq.cli import exits
from anvilmq.cli.commands.flows import Parameter, Params
from anvilmq.cli.context import Cli
from anvilmq.cli.input import times
from anvilmq.cli.input.options import Files
from anvilmq.cli.operations import paging
from anvilmq.cli.operations.paging import PageFlags

if TYPE_CHECKING:
    from anvilmq.admin import Admin
    from anvilmq.cli.input.documents import Entry
    from anvilmq_proto.v1.flow_template_service_pb2 import FlowTemplate, UpsertFlowTemplateResponse

TemplateName = Annotated[str, typer.Argument(metavar="NAME", help="The template's name.", show_default=False)]


async def list_templates(
    cli: Cli,
    *,
    prefix: Annotated[
        str | None, typer.Option("--prefix", metavar="TEXT", help="Those whose name begins so.", show_default=False)
    ] = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List the templates, by name."""
    from anvilmq.cli.output import flow_views
    from anvilmq_proto.v1.flow_template_service_pb2 import ListFlowTemplatesRequest

    request = ListFlowTemplatesRequest(name_prefix=prefix or "")
    async with cli.admin() as admin:
        listing = cli.printer.listing(flow_views.template(cli.now_ms()))
        await paging.fill(listing, flags, admin.list_flow_templates, request, lambda page: page.templates)


async def get_template(cli: Cli, name: TemplateName) -> None:
    """Show a template: parameters, tree, owner. `-o yaml` is a file for `apply`."""
    from anvilmq.cli.output import flow_views
    from anvilmq_proto.v1.flow_template_service_pb2 import GetFlowTemplateRequest

    async with cli.admin() as admin:
        found = (await admin.get_flow_template(GetFlowTemplateRequest(name=name))).template
    cli.printer.one(found, flow_views.template(cli.now_ms()))


async def apply(
    cli: Cli,
    files: Files,
    *,
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Check only, change nothing.")] = False,
) -> int:
    """Make or change the templates of files. What is unchanged stays; flows that run go on.

    A file holds FlowTemplate manifests, or what stands in their spec with a name beside it:

    \b
    name: import
    params:
    - {name: day}
    - {name: parts, type: Integer, default: 2}
    nodes:
    - name: publish
      job: {queue: catalogue, name: publish, data: {day: $(params.day)}}
    - name: load
      parent: publish
      onFailure: FailParent
      job: {queue: catalogue, name: load, data: {parts: $(params.parts)}}
    """
    from anvilmq.cli.operations import applying
    from anvilmq.cli.output import flow_views
    from anvilmq_proto.v1.flow_template_service_pb2 import UpsertFlowTemplateRequest

    async def upsert(admin: Admin, found: FlowTemplate) -> UpsertFlowTemplateResponse:
        return await admin.upsert_flow_template(UpsertFlowTemplateRequest(template=found, dry_run=dry_run))

    return await applying.apply(cli, _entries(cli, files), flow_views.upserted(), upsert, dry_run=dry_run)


async def remove(
    cli: Cli,
    name: TemplateName,
    *,
    force: Annotated[
        bool, typer.Option("--force", help="Although schedules name it: their ticks are skipped until it is back.")
    ] = False,
) -> None:
    """Delete a template; flows that run go on."""
    from anvilmq_proto.v1.flow_template_service_pb2 import DeleteFlowTemplateRequest

    async with cli.admin() as admin:
        await admin.delete_flow_template(DeleteFlowTemplateRequest(name=name, force=force))
    cli.terminal.note(f"{name} removed")


def lint(cli: Cli, files: Files) -> int:
    """Check templates without a broker: the tree, the parameters, every placeholder.

    Exit code 1 when something is wrong. What only a broker knows, its own bounds, is not checked.
    """
    from anvilmq.cli.input import template_rules
    from anvilmq.cli.input.documents import Problem

    entries = _entries(cli, files)
    problems: dict[str, list[str]] = {}
    warnings: dict[str, list[str]] = {}
    for entry in entries:
        if isinstance(entry.found, Problem):
            problems[entry.where] = [str(entry.found)]
            continue
        problems[entry.where] = template_rules.lint(entry.found)
        if not problems[entry.where]:
            warnings[entry.where] = [f"params: {name} stands nowhere" for name in template_rules.unused(entry.found)]
    _tell(cli, problems, warnings)
    return exits.FAILED if any(problems.values()) else exits.DONE


def render(
    cli: Cli,
    file: Annotated[str, typer.Argument(metavar="FILE|-", help="One template; - is stdin.", show_default=False)],
    *,
    param: Parameter = None,
    params: Params = None,
    at: Annotated[
        str | None,
        typer.Option("--at", metavar="TIME", help="For $(run.time) and $(run.date); else now.", show_default=False),
    ] = None,
) -> None:
    """Print the tree that a template makes with these parameters, without a broker. $(run.id) is dry-run.

    \b
    anvilmq flow template render import.yaml -p day=2026-11-30 -o yaml
    """
    from anvilmq.cli.input import template_rules
    from anvilmq.cli.input.documents import Problem
    from anvilmq.cli.operations import template_values

    entries = _entries(cli, [file])
    if len(entries) > 1:
        raise exits.UsageProblem("FILE", f"has {len(entries)} templates; render takes one")
    template = entries[0].found
    if isinstance(template, Problem):
        raise exits.UsageProblem("FILE", f"{entries[0].where}: {template}")
    if problems := template_rules.lint(template):
        raise exits.Stopped(exits.FAILED, "\n".join(f"error: {entries[0].where}: {problem}" for problem in problems))
    given = template_values.as_text(cli, template.parameters, param, params)
    at_ms = times.instant_ms("--at", at) if at else cli.now_ms()
    try:
        root = template_rules.render(template, given, _run_values(at_ms))
    except Problem as problem:
        raise exits.UsageProblem("--param", str(problem)) from problem
    template_values.print_tree(cli, root)


def _run_values(at_ms: int) -> dict[str, str]:
    date = datetime.fromtimestamp(at_ms / 1_000, UTC).date()
    return {"run.time": _times.iso(at_ms), "run.date": date.isoformat()}


def _entries(cli: Cli, files: list[str]) -> list[Entry[FlowTemplate]]:
    from anvilmq.cli.input import flow_files

    return [entry for file in files for entry in flow_files.read(file, cli.terminal)]


def _tell(cli: Cli, problems: dict[str, list[str]], warnings: dict[str, list[str]]) -> None:
    if not cli.printer.form.is_for_people:
        items = [
            {"where": where, "problems": found, "warnings": warnings.get(where, [])}
            for where, found in problems.items()
        ]
        cli.printer.value({"items": items})
        return
    for where, found in problems.items():
        for problem in found:
            cli.terminal.error(f"error: {where}: {problem}")
        if not found:
            cli.terminal.out(f"{where}: good")
        for warning in warnings.get(where, ()):
            cli.terminal.out(f"{where}: warning: {warning}")
