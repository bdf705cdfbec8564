"""The `anvilmq doctor` command."""

from collections import Counter
from typing import Annotated, Final

from anvilmq_cli import exits
from anvilmq_cli.admin.findings import Finding
from anvilmq_cli.context import Cli
from anvilmq_cli.input.options import option
from anvilmq_cli.output.printer import Format

_ROWS_PER_KIND: Final = 10


async def doctor(
    cli: Cli,
    *,
    strict: Annotated[
        bool,
        option(
            "--strict",
            "Also exit with code 1 if the broker has a problem, other than an expected one such as a pause.",
        ),
    ] = False,
) -> int:
    """Check the connection, and list the broker's problems with their remedies.

    Checks settings, proxies, DNS, TLS, the token, versions, clocks, storage, backups, queues,
    schedules, slots and approvals without changing anything. The exit code is 1 if a check fails.
    Use --strict in a cron job or a probe, so that a failed job or schedule changes it too.
    """
    from anvilmq_cli.admin import diagnosis

    output_format = cli.printer.format
    findings = []
    rows: Counter[str] = Counter()
    async for finding in diagnosis.run_checks(cli):
        findings.append(finding)
        if output_format.is_table:
            kind = finding.problem.kind if finding.problem else ""
            rows[kind] += 1
            if not kind or rows[kind] <= _ROWS_PER_KIND:
                _print_row(cli, finding)
        elif output_format is Format.JSONL:
            cli.printer.value(finding.to_json())
        elif output_format is Format.NAME and finding.status in {"warning", "failed"}:
            rows[finding.check] += 1
            if rows[finding.check] == 1:
                cli.terminal.out(finding.check)
    if output_format.is_table:
        for kind, count in rows.items():
            if kind and count > _ROWS_PER_KIND:
                more = count - _ROWS_PER_KIND
                cli.terminal.out(f"{more:,} more of the kind {kind}. Use -o json to list them.")
    elif output_format in {Format.JSON, Format.YAML}:
        checks = [finding.to_json() for finding in findings]
        problems = [finding.problem.to_json() for finding in findings if finding.problem]
        cli.printer.value({"checks": checks, "problems": problems})
    if any(_is_failure(finding, strict=strict) for finding in findings):
        return exits.FAILED
    return exits.SUCCESS


def _print_row(cli: Cli, finding: Finding) -> None:
    detail = cli.terminal.with_program(finding.detail)
    cli.terminal.out(f"{finding.status:<9}{finding.check:<13}{detail}")
    if finding.remedy:
        cli.terminal.out(f"{'':<22}{cli.terminal.with_program(finding.remedy)}")


def _is_failure(finding: Finding, *, strict: bool) -> bool:
    if finding.status == "failed":
        return True
    if not strict:
        return False
    if (problem := finding.problem) is not None:
        return not (problem.is_expected or problem.may_be_starting)
    # A probe must not pass because its token cannot read the queues.
    return finding.check == "workers" and finding.status == "skipped"
