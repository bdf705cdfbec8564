"""The CLI's commands. Each figure includes the start of the CLI, which `version` shows alone."""

import json
import random
import subprocess
import sys
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Final

import yaml

from bench.survey.data import GROUPED_QUEUE, QUEUE, SCHEDULE, Store
from bench.survey.meter import Meter
from tests.support.environment import without_settings

_QUERIES: Final = [
    "version",
    f"add {QUEUE} pack",
    "job list",
    "job list --state waiting",
    f"job list --queue {QUEUE} --state delayed",
    "job list --state failed --by-finish-time",
    "job list --retrying",
    "job list --state failed --limit 1000",
    "job list --state failed --limit 1000 -o yaml",
    "job list --state failed --all -o json",
    "job list --name missing",
    "job list --label region=missing",
    "job list --search missing",
    "job list --search 48213770",
    "job list --search missing --in-contents",
    "job list --error missing",
    "job list --custom-id missing",
    "job list --worker missing",
    f"job list --scheduler {SCHEDULE}",
    "job errors",
    "job get {waiting_job}",
    "job why {waiting_job}",
    "job logs {failed_job}",
    "queue list --all",
    f"queue get {QUEUE}",
    f"queue metrics {QUEUE}",
    f"group list {GROUPED_QUEUE}",
    f"group list {GROUPED_QUEUE} --blocked",
    "worker list",
    "flow list",
    "flow tree {large_flow}",
    "flow approvals",
    "flow template list --all",
    "flow run pipeline-0",
    "schedule list --all",
    f"schedule get {SCHEDULE}",
    f"schedule history {SCHEDULE} --all",
    f"schedule preview {SCHEDULE} --count 100",
    f"schedule repair {SCHEDULE} --from {{day}} --dry-run",
    f"schedule backfill {SCHEDULE} --from {{day}} --dry-run",
    "admin storage",
    "doctor",
]
_BULK_ACTIONS: Final = [
    f"job retry --queue {QUEUE} --dry-run",
    f"job retry --queue {QUEUE} --yes",
    f"job promote --queue {QUEUE} --yes",
    f"job rm --queue {QUEUE} --state completed --yes",
    f"job cancel --queue {GROUPED_QUEUE} --yes",
    f"queue drain {QUEUE} --yes",
]


def measure_queries(meter: Meter, store: Store) -> None:
    day = datetime.now(UTC).date() - timedelta(days=90)
    for line in _QUERIES:
        meter.once(line, partial(run, meter, line.format(day=day, **vars(store))))


def measure_bulk_actions(meter: Meter, _store: Store) -> None:
    for line in _BULK_ACTIONS:
        meter.once(line, partial(run, meter, line))


def measure_files(meter: Meter, store: Store) -> None:
    """Time the commands that read files, with one resource per 150 jobs of the store."""
    numbers = range(max(1, store.jobs // 150))
    generator = random.Random(store.seed)
    files = {
        "cronjobs": yaml.safe_dump_all(map(_cronjob, numbers)),
        "schedules": yaml.safe_dump_all(map(_schedule, numbers)),
        "dependents": yaml.safe_dump_all(_dependent(number, generator) for number in numbers),
        "templates": yaml.safe_dump_all(map(_template, numbers[::5])),
        "jobs": "\n".join(json.dumps({"name": "n", "data": n}) for n in range(store.jobs // 10)),
    }
    paths = {name: meter.broker.directory / name for name in files}
    for name, text in files.items():
        paths[name].write_text(text)
    for line in (
        "import cronjobs {cronjobs}",
        "schedule lint {schedules}",
        "schedule apply {schedules}",
        "schedule lint {dependents}",
        "schedule apply {dependents}",
        "flow template lint {templates}",
        "flow template apply {templates}",
        "load loaded {jobs}",
    ):
        meter.once(line, partial(run, meter, line.format(**paths)))


def command(line: str) -> list[str]:
    return [sys.executable, "-m", "anvilmq_cli", *line.split()]


def environment(meter: Meter) -> dict[str, str]:
    return without_settings() | {"ANVILMQ_URL": meter.broker.url}


def run(meter: Meter, line: str) -> None:
    done = subprocess.run(
        command(line),
        env=environment(meter),
        stdin=subprocess.DEVNULL,
        capture_output=True,
        check=False,
    )
    # The stores have problems, which `doctor` reports with its exit code.
    if done.returncode and not line.startswith("doctor"):
        sys.exit(f"error: `anvilmq {line}` failed:\n{done.stderr.decode()}")


def _pod(number: int) -> dict[str, object]:
    container = {
        "name": "main",
        "image": f"example.com/shop/export:2.{number}",
        "command": ["export", "--tenant", f"tenant-{number}"],
        "env": [{"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "export", "key": "key"}}}],
        "resources": {"requests": {"cpu": "250m", "memory": "128Mi"}},
    }
    return {"spec": {"restartPolicy": "Never", "containers": [container]}}


def _cronjob(number: int) -> dict[str, object]:
    return {
        "apiVersion": "batch/v1",
        "kind": "CronJob",
        "metadata": {"name": f"export-{number}", "labels": {"team": "logistics"}},
        "spec": {
            "schedule": f"{number % 60} {number % 24} * * *",
            "jobTemplate": {"spec": {"template": _pod(number)}},
        },
    }


def _schedule(number: int) -> dict[str, object]:
    return {
        "name": f"export-{number}",
        "schedule": f"{number % 60} {number % 24} 29 2 *",
        "timeZone": "America/Chicago",
        "jobTemplate": {"queue": "exports", "name": "export", "data": {"tenant": number}},
    }


def _dependent(number: int, generator: random.Random) -> dict[str, object]:
    """Return a schedule that runs after up to three of the earlier ones."""
    inputs = generator.sample(range(number), min(number, generator.randint(1, 3)))
    return _schedule(number) | {
        "name": f"summary-{number}",
        "schedule": "0 3 1 1 *",
        "after": [{"scheduler": f"summary-{other}"} for other in inputs],
    }


def _template(number: int) -> dict[str, object]:
    steps: list[dict[str, object]] = []
    previous: list[str] = []
    for name in ("fetch", "check", "convert", "load", "notify"):
        job = {"queue": "exports", "name": name, "data": {"day": "$(params.day)"}}
        steps.append({"name": name, "dependsOn": previous, "job": job})
        previous = [name]
    return {"name": f"export-{number}", "params": [{"name": "day"}], "steps": steps}
