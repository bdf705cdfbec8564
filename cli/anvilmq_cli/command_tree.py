"""The tree of commands.

Each function below runs only if its command or group is selected or listed, so a command does not
pay for the imports of the others. The imports are ordinary statements, which type checkers and
tools that freeze a program can follow.
"""

import click

from anvilmq import __version__
from anvilmq_cli.overview import Overview
from anvilmq_cli.registration import Group, build_command, printing_option, register, shared_options


def build_root() -> Group:
    """Build the group of top-level commands."""
    root = Overview(
        "Manage jobs, queues, workers, flows and schedules in AnvilMQ, a job broker for Kubernetes.",
        *shared_options(),
        printing_option(
            "--version", "Print the client version and exit.", lambda _: f"anvilmq {__version__}"
        ),
    )
    root.builders = {
        "try": _try,
        "dev": _dev,
        "dashboard": _dashboard,
        "add": _add,
        "load": _load,
        "events": _events,
        "doctor": _doctor,
        "monitor": _monitor,
        "version": _version,
        "job": _jobs,
        "queue": _queues,
        "group": _job_groups,
        "worker": _workers,
        "outbox": _outbox,
        "flow": _flows,
        "schedule": _schedules,
        "import": _imports,
        "receipt": _receipts,
        "dedup": _deduplication,
        "admin": _admin,
    }
    return root


def _try() -> click.Command:
    from anvilmq_cli.local import try_command

    return build_command(try_command.try_manifests, connects=False)


def _dev() -> click.Command:
    from anvilmq_cli.local import dev

    return build_command(dev.dev, prints_data=False, connects=False)


def _dashboard() -> click.Command:
    from anvilmq_cli.admin import dashboard

    return build_command(dashboard.dashboard, prints_data=False)


def _add() -> click.Command:
    from anvilmq_cli.jobs import add

    return build_command(add.add)


def _load() -> click.Command:
    from anvilmq_cli.jobs import load

    return build_command(load.load)


def _events() -> click.Command:
    from anvilmq_cli.jobs import events

    return build_command(events.events)


def _doctor() -> click.Command:
    from anvilmq_cli.admin import doctor

    return build_command(doctor.doctor)


def _monitor() -> click.Command:
    from anvilmq_cli.admin import monitor

    return build_command(monitor.monitor, prints_data=False)


def _version() -> click.Command:
    from anvilmq_cli.admin import version

    return build_command(version.version)


def _jobs() -> Group:
    from anvilmq_cli.jobs import commands, edit, signals

    group = Group("Inspect, edit, cancel, retry and delete jobs.")
    register(group, "list", commands.list_jobs)
    register(group, "errors", commands.errors)
    register(group, "get", commands.get_job)
    register(group, "why", commands.why)
    register(group, "logs", commands.logs)
    register(group, "wait", commands.wait)
    register(group, "cancel", commands.cancel)
    register(group, "retry", commands.retry)
    register(group, "redrive", commands.redrive)
    register(group, "promote", commands.promote)
    register(group, "continue", commands.continue_held)
    register(group, "edit", edit.edit)
    register(group, "signal", signals.signal)
    register(group, "send", signals.send)
    register(group, "rm", commands.remove)
    return group


def _queues() -> Group:
    from anvilmq_cli.queues import commands, removal

    group = Group("Inspect, configure, pause and empty queues.")
    register(group, "list", commands.list_queues)
    register(group, "get", commands.get_queue)
    register(group, "top", commands.top)
    register(group, "metrics", commands.metrics)
    register(group, "set", commands.set_queue)
    register(group, "apply", commands.apply)
    register(group, "reset", commands.reset)
    register(group, "pause", commands.pause)
    register(group, "resume", commands.resume)
    register(group, "limit-for", commands.limit_for)
    register(group, "drain", removal.drain)
    register(group, "clean", removal.clean)
    register(group, "obliterate", removal.obliterate)
    return group


def _job_groups() -> Group:
    from anvilmq_cli.queues import groups

    group = Group("Inspect, pause and limit groups of ordered jobs.")
    register(group, "list", groups.list_groups)
    register(group, "get", groups.get_group)
    register(group, "set", groups.set_group)
    register(group, "pause", groups.pause)
    register(group, "resume", groups.resume)
    register(group, "limit-for", groups.limit_for)
    return group


def _workers() -> Group:
    from anvilmq_cli.workers import celery_worker, commands, runners

    group = Group("Run, list and drain workers.")
    register(group, "run", commands.run, prints_data=False)
    register(group, "celery", celery_worker.run, prints_data=False)
    register(group, "exec", runners.exec_command, prints_data=False)
    register(group, "http", runners.http_command, prints_data=False)
    register(group, "list", commands.list_workers)
    register(group, "drain", commands.drain)
    return group


def _outbox() -> Group:
    from anvilmq_cli.workers import outbox

    group = Group("Relay a transactional outbox.")
    register(group, "relay", outbox.relay, prints_data=False)
    return group


def _flows() -> Group:
    from anvilmq_cli.flows import commands, logs, retries, steps

    group = Group("Manage flows, which are graphs of steps or trees of dependent jobs.")
    register(group, "add", commands.add)
    register(group, "run", commands.run)
    register(group, "list", commands.list_flows)
    register(group, "get", commands.get_flow)
    register(group, "tree", commands.tree)
    register(group, "steps", steps.steps)
    register(group, "watch", commands.watch)
    register(group, "logs", logs.logs)
    register(group, "approvals", steps.list_approvals)
    register(group, "approve", steps.approve)
    register(group, "reject", steps.reject)
    register(group, "retry", retries.retry)
    register(group, "cancel", commands.cancel)
    group.builders["template"] = _flow_templates
    return group


def _flow_templates() -> Group:
    from anvilmq_cli.flows import templates

    group = Group("Manage reusable flow templates.")
    register(group, "list", templates.list_templates)
    register(group, "get", templates.get_template)
    register(group, "apply", templates.apply)
    register(group, "rm", templates.remove)
    register(group, "lint", templates.lint, connects=False, only_reads_files=True)
    register(group, "render", templates.render, connects=False, only_reads_files=True)
    return group


def _schedules() -> Group:
    from anvilmq_cli.schedules import commands, history

    group = Group("Manage recurring jobs.")
    register(group, "list", commands.list_schedules)
    register(group, "get", commands.get_schedule)
    register(group, "history", history.history)
    register(group, "preview", commands.preview)
    register(group, "run", commands.run)
    register(group, "repair", history.repair)
    register(group, "mark-done", history.mark_done)
    register(group, "backfill", history.backfill)
    register(group, "suspend", commands.suspend)
    register(group, "resume", commands.resume)
    register(group, "rm", commands.remove)
    register(group, "apply", commands.apply)
    register(group, "lint", commands.lint)
    return group


def _imports() -> Group:
    from anvilmq_cli.cronjobs import commands

    group = Group("Convert definitions from other systems.")
    register(group, "cronjobs", commands.cronjobs, prints_data=False, connects=False)
    register(group, "argocd", commands.argocd, prints_data=False, connects=False)
    return group


def _deduplication() -> Group:
    from anvilmq_cli.jobs import deduplication

    group = Group("Inspect and release deduplication IDs.")
    register(group, "get", deduplication.get)
    register(group, "release", deduplication.release)
    return group


def _receipts() -> Group:
    from anvilmq_cli.jobs import receipts

    group = Group("Inspect and release idempotency keys.")
    register(group, "list", receipts.list_receipts)
    register(group, "get", receipts.get_receipt)
    register(group, "release", receipts.release)
    register(group, "rm", receipts.remove)
    return group


def _admin() -> Group:
    from anvilmq_cli.admin import storage

    group = Group("Back up, restore and maintain the broker's storage.")
    register(group, "storage", storage.storage)
    register(group, "backup", storage.backup)
    register(group, "verify", storage.verify, connects=False)
    register(group, "restore", storage.restore, connects=False)
    register(group, "salvage", storage.salvage, connects=False)
    register(group, "resume", storage.resume, prints_data=False)
    register(group, "migrate", storage.migrate, connects=False)
    register(group, "compact", storage.compact)
    register(group, "maintenance", storage.maintenance, prints_data=False)
    return group
