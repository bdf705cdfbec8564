"""Converts a set of CronJobs, optionally groups their handlers into WorkerPools, and reports what
was not carried over.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from anvilmq_cli import exits
from anvilmq_cli.cronjobs import cronjob_files
from anvilmq_cli.cronjobs.conversion import (
    MAX_OVERLAPPING_RUNS,
    Conversion,
    Manifest,
    Options,
    Unsupported,
    common_differences,
    manifest,
)
from anvilmq_cli.input import files
from anvilmq_manifests import yaml_text
from anvilmq_manifests.specs import ManifestError

if TYPE_CHECKING:
    from anvilmq_cli.output.terminal import Terminal

_MAX_POOL_QUEUES: Final = 64
_MAX_POOL_BYTES: Final = 200 << 10
"""`kubectl apply` copies a resource into an annotation, which Kubernetes limits to 256 KiB."""

_Lint = Callable[[str, str], list[str]]


def run(terminal: Terminal, paths: list[str], options: Options) -> int:
    """Convert the CronJobs in the files, print the resulting resources, and return the exit code.

    An invalid CronJob is left out with an error, and makes the exit code USAGE. A valid one that
    cannot be converted is left out with a warning, and makes the exit code FAILED.
    """
    parsed = cronjob_files.read(paths, terminal)
    ignored = ", ".join(f"{count} {kind}" for kind, count in sorted(parsed.other_kinds.items()))
    if not parsed.sources and not parsed.errors:
        file_names = ", ".join(map(files.display_name, paths))
        reason = (
            f"only {ignored}" if ignored else "check the namespace and the command that produced it"
        )
        raise exits.UsageError("", f"no CronJobs in {file_names}; {reason}")
    for warning in parsed.warnings:
        terminal.error(f"warning: {warning}")
    conversions, errors = _convert_all(terminal, parsed, options)
    for message in errors:
        terminal.error(f"error: {message}")
    # A pool without one of its handlers would replace the pool that has it.
    if errors and (options.pool or not conversions):
        raise exits.CommandExit(exits.USAGE, "nothing was imported")
    is_unicode = terminal.stdout.encoding.lower().startswith("utf")
    conversions.sort(key=lambda conversion: (conversion.namespace, conversion.name))
    resources = (
        _pooled(conversions, options.pool)
        if options.pool
        else (conversion.scheduler for conversion in conversions)
    )
    terminal.write(yaml_text.dump_manifests(resources, allow_unicode=is_unicode))
    _print_caveats(terminal, conversions, options)
    total = len(parsed.sources) + len(parsed.errors)
    summary = f"imported {len(conversions)} of {total} CronJobs"
    if ignored:
        summary += f"; ignored {ignored}"
    terminal.note(summary)
    if errors:
        return exits.USAGE
    return exits.SUCCESS if len(conversions) == total else exits.FAILED


def _convert_all(
    terminal: Terminal, parsed: cronjob_files.Input, options: Options
) -> tuple[list[Conversion], list[str]]:
    """Convert the supported CronJobs and print warnings. Also return the errors of invalid ones."""
    lint = load_lint(terminal, options.time_zone)
    errors = list(parsed.errors)
    conversions: list[Conversion] = []
    for source in parsed.sources:
        try:
            conversion = Conversion(source, options)
            warnings = [*conversion.warnings, *check_schedule(lint, conversion.scheduler["spec"])]
        except ManifestError as error:
            errors.append(f"{source.where}: {error}")
        except Unsupported as error:
            terminal.error(f"warning: {source.where}: not imported, so keep the CronJob: {error}")
        else:
            conversions.append(conversion)
            for warning in warnings:
                terminal.error(f"warning: {source.where}: {warning}")
    return conversions, errors


def _print_caveats(terminal: Terminal, conversions: list[Conversion], options: Options) -> None:
    """Print notes on how the imported resources will behave differently from the CronJobs."""
    for field, difference in common_differences(conversions).items():
        terminal.note(f"unlike a CronJob: {field}: {difference}")
    if options.pool:
        terminal.note(
            f"applying this replaces every handler of an existing WorkerPool {options.pool}, and "
            f"at most {MAX_OVERLAPPING_RUNS} runs of each CronJob can overlap"
        )
    without_zone = sum("timeZone" not in conversion.scheduler["spec"] for conversion in conversions)
    if without_zone:
        terminal.note(
            f"no time zone is set in {without_zone} of the CronJobs, so UTC applies; "
            "use --time-zone if the cluster's control plane has another zone"
        )


def load_lint(terminal: Terminal, default_zone: str) -> _Lint:
    """Return the broker's schedule check if it is installed, after checking --time-zone with it."""
    try:
        from anvilmq_cli.input import cron_rules
    except ModuleNotFoundError:
        terminal.error(
            "cron expressions and time zones were not checked; install the broker extra to check them"
        )
        return lambda _schedule, _zone: []
    try:
        cron_rules.lint("@daily", default_zone)
    except ManifestError as error:
        raise exits.UsageError("--time-zone", str(error).partition(": ")[2]) from error
    return cron_rules.lint


def check_schedule(lint: _Lint, spec: Manifest) -> list[str]:
    try:
        return [
            f"spec.schedule: {warning}"
            for warning in lint(spec["schedule"], spec.get("timeZone", ""))
        ]
    except ManifestError as error:
        path, _, message = str(error).partition(": ")
        raise ManifestError(
            f"spec.{'timeZone' if path.endswith('time_zone') else 'schedule'}: {message}"
        ) from error


def _pooled(conversions: list[Conversion], pool_name: str) -> Iterator[Manifest]:
    """Yield each pool, followed by the queues and schedulers that depend on it."""
    by_namespace: defaultdict[str, list[Conversion]] = defaultdict(list)
    for conversion in conversions:
        by_namespace[conversion.namespace].append(conversion)
    for namespace, members in by_namespace.items():
        # kubectl may put resources without a namespace into one of the others, where the pool's
        # name is taken.
        base_name = f"{pool_name}-local" if not namespace and len(by_namespace) > 1 else pool_name
        for number, group in enumerate(_split(members), start=1):
            spec = {
                "queues": [conversion.queue_name for conversion in group],
                "concurrency": MAX_OVERLAPPING_RUNS * len(group),
                "handlers": [conversion.handler for conversion in group],
            }
            yield manifest(
                "WorkerPool", base_name if number == 1 else f"{base_name}-{number}", namespace, spec
            )
            for conversion in group:
                yield from (conversion.queue, conversion.scheduler)


def _split(conversions: list[Conversion]) -> Iterator[list[Conversion]]:
    """Divide the CronJobs of one namespace into groups that each fit into a pool."""
    group, group_bytes = list[Conversion](), 0
    for conversion in conversions:
        size = len(json.dumps(conversion.handler, default=str))
        if group and (len(group) == _MAX_POOL_QUEUES or group_bytes + size > _MAX_POOL_BYTES):
            yield group
            group, group_bytes = [], 0
        group.append(conversion)
        group_bytes += size
    yield group
