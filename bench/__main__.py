"""Run a benchmark and print its results. The exit code is 1 if a job is lost or delivered twice."""

import argparse
import importlib
import sys
import tempfile
from pathlib import Path
from types import ModuleType

from bench import machine, report

_BENCHMARKS = [
    "peers",
    "disks",
    "releases",
    "survey",
    "open_loop",
    "commit_interval",
    "http_api",
    "brokers",
    "workflows",
    "bulk_retry",
    "retention",
    "remote_postgres",
    "remote_retention",
    "long_calls",
    "many_queues",
    "many_templates",
    "job_names",
    "scheduler_burst",
    "tick_history",
    "calendars",
    "celery_tasks",
    "celery_workers",
    "idle",
    "connections",
    "reconnection",
    "dashboard",
    "pipelines",
    "local_runs",
    "pod_scale",
    "store_cost",
    "failover",
    "overload",
    "soak",
]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m bench", description=__doc__)
    parser.set_defaults(module=None)
    commands = parser.add_subparsers(title="benchmarks", metavar="NAME")
    for module_name in _BENCHMARKS:
        module = importlib.import_module(f"bench.{module_name}")
        name = module_name.replace("_", "-")
        aliases = [] if name == module.NAME else [module.NAME]
        command = commands.add_parser(
            name, aliases=aliases, help=module.ABOUT, description=module.__doc__
        )
        command.set_defaults(module=module)
        _common(command)
        module.arguments(command)
    options = parser.parse_args()
    if options.module is None:
        parser.print_help()
        return 0
    return _measure(options.module, options)


def _common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--runs",
        type=int,
        default=5,
        help="runs of each case; the table shows the median (default %(default)s)",
    )
    parser.add_argument(
        "--payload", type=int, default=1024, help="bytes of a job's payload (default 1024)"
    )
    parser.add_argument(
        "--folder",
        dest="directory",
        type=Path,
        help="directory for databases (default: a temporary one)",
    )
    parser.add_argument(
        "--json", type=Path, default=None, metavar="FILE", help="write every run to FILE"
    )


def _measure(module: ModuleType, options: argparse.Namespace) -> int:
    facts = machine.describe(options.directory or Path(tempfile.gettempdir()))
    if facts["file system"] in ("tmpfs", "ramfs"):
        print(
            "warning: flushes are free on an in-memory file system; select a disk with --folder",
            file=sys.stderr,
        )
    result = module.run(options)
    results = result if isinstance(result, list) else [result]
    print(*map(report.table, results), sep="\n\n")
    print(f"\n{report.machine_line(facts)}")
    if options.json:
        report.save(report.Report(facts, results), options.json)
    return 0


if __name__ == "__main__":
    sys.exit(main())
