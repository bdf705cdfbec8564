"""The `anvilmq flow template` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Unpack

from anvilmq_cli import exits, pb
from anvilmq_cli.calls import paging
from anvilmq_cli.calls.paging import PageFlags
from anvilmq_cli.context import Cli
from anvilmq_cli.flows.commands import Parameter, Params
from anvilmq_cli.input import times
from anvilmq_cli.input.options import (
    DryRun,
    File,
    Files,
    NamePrefix,
    Strict,
    argument,
    option,
)

if TYPE_CHECKING:
    from collections.abc import Mapping

    from anvilmq.admin import Admin
    from anvilmq_cli.input.documents import ParsedDocument
    from anvilmq_cli.output.lint_report import LintResult
    from anvilmq_manifests.workspaces import Outline

TemplateName = Annotated[str, argument("NAME", "Template name.")]


async def list_templates(
    cli: Cli,
    *,
    prefix: NamePrefix = None,
    **flags: Unpack[PageFlags],
) -> None:
    """List templates, sorted by name."""
    from anvilmq_cli.flows import views

    request = pb.template.ListFlowTemplatesRequest(name_prefix=prefix or "")
    async with cli.admin() as admin:
        listing = cli.printer.listing(views.template(cli.now_ms()))
        await paging.print_pages(
            listing, flags, admin.list_flow_templates, request, lambda page: page.templates
        )


async def get_template(cli: Cli, name: TemplateName) -> None:
    """Show a template's parameters, nodes and owner.

    The output of `-o yaml` can be passed to `flow template apply`.
    """
    from anvilmq_cli.flows import views

    async with cli.admin() as admin:
        request = pb.template.GetFlowTemplateRequest(name=name)
        template = (await admin.get_flow_template(request)).template
    cli.printer.one(template, views.template(cli.now_ms()))


async def apply(
    cli: Cli,
    files: Files,
    *,
    dry_run: DryRun = False,
) -> int:
    """Create or update templates from files.

    Running flows keep their steps. Only those with updatePolicy: AllRuns use the new version of a
    nested template that has yet to start. Each document is either a FlowTemplate manifest or its
    spec with a name added:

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
      job: {queue: catalogue, name: load, data: {parts: $(params.parts)}}
    """
    from anvilmq.management import job_reasons
    from anvilmq_cli.calls import applying
    from anvilmq_cli.flows import views

    async def upsert(
        admin: Admin, template: pb.template.FlowTemplate
    ) -> pb.template.UpsertFlowTemplateResponse:
        request = pb.template.UpsertFlowTemplateRequest(template=template, dry_run=dry_run)
        response = await admin.upsert_flow_template(request)
        runs = response.template.runs
        # Unpinned runs are unfinished runs that are not tied to a revision, so the edit affects
        # them.
        if response.outcome == pb.types.UPSERT_OUTCOME_UPDATED and runs.unpinned:
            cli.terminal.note(
                f"warning: {template.name}: {job_reasons.edit_reaches_runs(runs.unpinned)}"
            )
        # Uncounted runs began before the current concurrency limit, which therefore ignores them.
        if runs.uncounted:
            cli.terminal.note(
                f"warning: {template.name}: {job_reasons.uncounted_runs(runs.uncounted)}"
            )
        return response

    return await applying.apply(
        cli, _entries(cli, files), views.upserted(), upsert, dry_run=dry_run
    )


async def remove(
    cli: Cli,
    name: TemplateName,
    *,
    force: Annotated[
        bool,
        option(
            "--force",
            "Delete even if schedules use the template. They skip their runs until it is recreated.",
        ),
    ] = False,
) -> None:
    """Delete a template. A step that has yet to start it fails if its flow has updatePolicy:
    AllRuns.
    """
    async with cli.admin() as admin:
        request = pb.template.DeleteFlowTemplateRequest(name=name, force=force)
        await admin.delete_flow_template(request)
    cli.terminal.note(f"{name} removed")


def lint(cli: Cli, files: Files, *, strict: Strict = False) -> int:
    """Check template files without contacting a broker.

    Checks the steps or nodes, parameters and placeholders, and exits with code 1 if any are
    invalid. It reports the first error in each template, as a broker with the default size limits
    would, and warns of likely mistakes.
    """
    from anvilmq_cli.flows import flow_files
    from anvilmq_cli.input import documents, pool_lint, queue_lint, run_lint
    from anvilmq_cli.output import lint_report
    from anvilmq_manifests.specs import ManifestError

    all_entries = documents.read(files, cli.terminal, flow_files.to_template, skim_foreign=True)
    entries = documents.skip_other_resources(all_entries, "FlowTemplate", cli.terminal)
    entries, pool_results = pool_lint.check_pools(entries)
    # An entry's value is its template, or the error that made it invalid. An outline summarizes a
    # template for the checks that span nested templates.
    outlines = {
        entry.value.name: flow_files.outline(entry.document)
        for entry in entries
        if not isinstance(entry.value, ManifestError)
    }
    results = [_result(entry, outlines) for entry in entries]
    results += pool_results
    results += queue_lint.check_queues(all_entries)
    results += run_lint.check_runs(all_entries)
    if cli.printer.format.is_table:
        lint_report.print_results(cli.terminal, results)
    else:
        items = [
            {
                "where": result.where,
                "problems": [] if result.problem is None else [result.problem],
                "warnings": list(result.warnings),
            }
            for result in results
        ]
        cli.printer.value({"items": items})
    return lint_report.exit_code(results, strict=strict)


def render(
    cli: Cli,
    file: File,
    *,
    param: Parameter = None,
    params: Params = None,
    at: Annotated[
        str | None,
        option("--at TIME", "Time to use for $(run.time) and $(run.date). Defaults to now."),
    ] = None,
) -> None:
    """Print the flow that a template file would create.

    This does not contact a broker. The $(run.id) placeholder is replaced with "dry-run".

    \b
    anvilmq flow template render import.yaml -p day=2026-11-30 -o yaml
    """
    from anvilmq_cli.calls import template_parameters
    from anvilmq_cli.flows import template_values
    from anvilmq_cli.input import template_rules
    from anvilmq_manifests.specs import ManifestError

    entries = _entries(cli, [file])
    if len(entries) > 1:
        raise exits.UsageError("", f"expected one template, got {len(entries)}")
    template = entries[0].value
    if isinstance(template, ManifestError):
        raise exits.UsageError("", f"{entries[0].where}: {template}")
    try:
        template_rules.check(template)
    except ManifestError as error:
        raise exits.CommandExit(
            exits.FAILED, f"error: {entries[0].where}: {entries[0].explain(str(error))}"
        ) from error
    parameters_json = template_parameters.as_text(cli, template.parameters, param, params)
    at_ms = times.parse("--at", at or "now", cli.now_ms()).to_ms("UTC")
    try:
        root = template_rules.render(template, parameters_json, at_ms)
    except ManifestError as problem:
        raise exits.UsageError("--param", entries[0].explain(str(problem))) from problem
    template_values.print_tree(cli, root)


def _entries(cli: Cli, files: list[str]) -> list[ParsedDocument[pb.template.FlowTemplate]]:
    from anvilmq_cli.flows import flow_files
    from anvilmq_cli.input import documents

    return documents.read(files, cli.terminal, flow_files.to_template)


def _result(
    entry: ParsedDocument[pb.template.FlowTemplate], outlines: Mapping[str, Outline]
) -> LintResult:
    from anvilmq_cli.flows import flow_files
    from anvilmq_cli.input import template_rules
    from anvilmq_cli.output.lint_report import LintResult
    from anvilmq_manifests.specs import ManifestError

    if isinstance(entry.value, ManifestError):
        return LintResult(entry.where, str(entry.value))
    try:
        template_rules.check(entry.value)
        warnings = flow_files.warnings(entry.document, outlines)
    except ManifestError as error:
        return LintResult(entry.where, entry.explain(str(error)))
    return LintResult(entry.where, None, warnings, entry.has_file_warning)
