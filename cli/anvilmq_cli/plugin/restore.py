"""The `kubectl anvilmq restore` command. It makes a request, which the operator executes."""

import re
import secrets
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from anvilmq_cli import exits, pb
from anvilmq_cli.context import Cli
from anvilmq_cli.output import tables
from anvilmq_cli.plugin import backups
from anvilmq_cli.plugin.kubectl import Kubectl, find_condition, ready_condition
from anvilmq_cli.plugin.operator_check import operator_problem
from anvilmq_common import time_text
from anvilmq_manifests import restore_requests
from anvilmq_manifests.restore_requests import REPLACED_PREFIX, Phase, Request

_BROKER: Final = "brokers.anvilmq.io/default"
_POLL_S: Final = 1.0
_ACCEPT_S: Final = 300
"""How long the operator may take to accept a request."""
_START_S: Final = 600
"""How long the broker may take to start. The operator limits every other phase."""
_PHASE_S: Final = 7 * 3_600
_UNCHANGED: Final = "nothing was changed"


async def restore(
    cli: Cli, kubectl: Kubectl, backup: str | None, *, hold: bool, dry_run: bool, yes: bool
) -> None:
    """List the backups, or restore one and wait for the outcome."""
    if backup is not None:
        backup = _file_name(backup)
    elif hold or dry_run or yes:
        raise exits.UsageError("BACKUP", "is required with --hold, --dry-run and --yes")
    broker = _read_broker(kubectl)
    if broker.get("status", {}).get("store") == "Postgres":
        raise _conflict("the data is in PostgreSQL; restore that database instead")
    if backup is None:
        await backups.print_backups(cli, broker)
        return
    if obstacle := _obstacle(broker) or operator_problem(kubectl):
        raise _conflict(obstacle)
    is_replaced_database = backup.startswith(REPLACED_PREFIX)
    # Trying another backup during a hold must not start the jobs that the hold keeps back.
    keeps_hold = _is_held(broker) and not is_replaced_database
    request = _request(broker, backup, cli.now_ms(), hold=hold or keeps_hold)
    is_verified = False
    if backups.is_serving(broker) and is_replaced_database:
        # The restore pod checks this too, so a broker that is down need not prevent the restore.
        await backups.unless_unreachable(cli, _check(cli, backup))
    elif backups.is_serving(broker) and dry_run:
        is_verified = await _check(cli, backup)
    if cli.printer.format.is_table:
        tables.print_details(cli.terminal, _consequences(broker, request, cli.now_ms()))
    if dry_run:
        check = "the backup is intact" if is_verified else "only a restore can verify this backup"
        cli.terminal.note(f"{check}; {_UNCHANGED}")
        return
    if not yes and not cli.terminal.confirm("Stop the broker and replace its database?"):
        raise exits.CommandExit(exits.FAILED, _UNCHANGED)
    request = msgspec.structs.replace(request, time=time_text.iso(cli.now_ms()))
    kubectl.annotate(_BROKER, restore_requests.ANNOTATION, msgspec.json.encode(request).decode())
    cli.terminal.note("the restore continues if you interrupt this command")
    _print_result(cli, await _wait(cli, kubectl, request))


def _file_name(backup: str) -> str:
    if not re.match(restore_requests.SOURCE_PATTERN, backup):
        # Only the Broker's own location is read, so a path would suggest a choice that is ignored.
        raise exits.UsageError(
            "BACKUP",
            "must be the name of a .db file without its directory, or replaced/ID; "
            "run `kubectl anvilmq restore` to list them",
        )
    return backup


def _read_broker(kubectl: Kubectl) -> dict[str, Any]:
    broker = kubectl.get(_BROKER)
    if not broker:
        raise kubectl.no_broker()
    return broker


def _is_held(broker: dict[str, Any]) -> bool:
    return "restoreHoldTime" in broker["status"]


def _conflict(message: str) -> exits.CommandExit:
    return exits.CommandExit(exits.CONFLICT, f"error: {message}")


def _obstacle(broker: dict[str, Any]) -> str:
    """Return why the operator would not execute a request now, or an empty string."""
    status = broker.get("status", {})
    if broker["metadata"].get("annotations", {}).get("anvilmq.io/reconcile") == "paused":
        return "the Broker is paused; remove its anvilmq.io/reconcile annotation"
    if status.get("migration", {}).get("phase", "Completed") != "Completed":
        return "the Broker is migrating between stores; wait until that has finished"
    latest = status.get("restore", {})
    if latest.get("phase") in restore_requests.EXCLUSIVE_PHASES:
        return f"{latest['backup']} is being restored; follow it with `kubectl anvilmq status`"
    pinned_image = broker.get("spec", {}).get("image")
    if "image" not in status or pinned_image not in (None, status["image"]):
        return "the operator has not applied the Broker's image yet; try again in a minute"
    return ""


def _request(broker: dict[str, Any], backup: str, now_ms: int, *, hold: bool) -> Request:
    now = datetime.fromtimestamp(now_ms // 1_000, UTC)
    return Request(
        id=f"{now:%Y%m%dT%H%M%SZ}-{secrets.token_hex(2)}",
        broker_uid=broker["metadata"]["uid"],
        previous_id=broker["status"].get("restore", {}).get("id", ""),
        backup=backup,
        image=broker["status"]["image"],
        hold=hold,
        time=time_text.iso(now_ms),
    )


async def _check(cli: Cli, backup: str) -> bool:
    """Ask a serving broker whether the backup is usable, and return whether it has verified it."""
    async with cli.admin() as admin:
        if not backup.startswith(REPLACED_PREFIX):
            await admin.verify_backup(pb.system.VerifyBackupRequest(path=backup))
            return True
        storage = await admin.get_storage_info(pb.system.GetStorageInfoRequest(skip_counts=True))
    if backup not in storage.replaced_databases:
        message = f"error: {backup} does not exist; run `kubectl anvilmq restore` to list them"
        raise exits.CommandExit(exits.NOT_FOUND, message)
    return False


def _consequences(broker: dict[str, Any], request: Request, now_ms: int) -> list[tuple[str, str]]:
    made_ms = backups.time_in_name(request.backup)
    since = "since the backup was made"
    if request.backup.startswith(REPLACED_PREFIX):
        since = "since that database was replaced"
    if made_ms:
        since = f"since {time_text.iso(made_ms)} ({time_text.age(made_ms, now_ms)} ago)"
    if request.hold:
        hold = "no job starts until `kubectl anvilmq admin resume`"
    elif _is_held(broker):
        hold = "the current hold ends; add --hold to keep it"
    else:
        hold = (
            "none, so a wait whose signal is lost can time out at once; "
            "add --hold if you use approvals or durable handlers"
        )
    return [
        ("Namespace", broker["metadata"]["namespace"]),
        ("Restore", request.backup),
        ("Image", request.image),
        ("Lost", f"jobs, signals, cancellations and edits {since}"),
        ("Repeated", "jobs that were unfinished then, even if they have finished since"),
        ("Overlap", "handlers and pods that are running now may run beside their repeats"),
        ("Hold", hold),
        ("Kept", f"the current database, as {REPLACED_PREFIX}{request.id}"),
    ]


async def _wait(cli: Cli, kubectl: Kubectl, request: Request) -> dict[str, Any]:
    """Show the restore's progress, and return the Broker once its data has been replaced."""
    phase, message = "", ""
    started_s = phase_started_s = cli.clock.monotonic()
    while True:
        broker = kubectl.get(_BROKER)
        if not broker:
            raise _conflict(
                "the Broker was deleted during the restore, so its volume may have either "
                "database; apply the Broker again, and repeat the restore"
            )
        progress = _progress(broker, request)
        if _has_finished(broker, progress):
            return broker
        now_s = cli.clock.monotonic()
        if progress.get("phase", "") != phase:
            phase, phase_started_s = progress["phase"], now_s
        if progress.get("message", "") != message:
            message = progress["message"]
            cli.terminal.note(message)
        limit_s = {"": _ACCEPT_S, Phase.STARTING: _START_S}.get(phase, _PHASE_S)
        timeout_s = cli.connection.timeout_s
        if now_s - phase_started_s > limit_s or (timeout_s and now_s - started_s > timeout_s):
            state = message or "the operator has not accepted the request, which lasts an hour"
            raise exits.CommandExit(
                exits.UNREACHABLE,
                f"error: the restore has not finished ({state}); "
                "follow it with `kubectl anvilmq status`",
            )
        await cli.clock.sleep(_POLL_S)


def _progress(broker: dict[str, Any], request: Request) -> dict[str, Any]:
    """Return `status.restore`, or an empty dictionary until the operator accepts the request."""
    progress: dict[str, Any] = broker.get("status", {}).get("restore", {})
    is_same_broker = broker["metadata"]["uid"] == request.broker_uid
    if is_same_broker and progress.get("id") == request.id:
        return progress
    if is_same_broker and progress.get("id", "") == request.previous_id:
        return {}
    raise _conflict("another restore or Broker has replaced this one; see `kubectl anvilmq status`")


def _has_finished(broker: dict[str, Any], progress: dict[str, Any]) -> bool:
    """Return whether there is nothing more to wait for. Raises CommandExit after a failure."""
    phase = progress.get("phase")
    if phase == Phase.REFUSED:
        raise exits.CommandExit(exits.FAILED, f"error: {_UNCHANGED}: {progress['message']}")
    if phase == Phase.FAILED:
        raise exits.CommandExit(exits.FAILED, f"error: {progress['message']}")
    if phase != Phase.STARTING:
        return phase == Phase.COMPLETED
    stalled = find_condition(broker, "Stalled")
    if stalled.get("status") == "True" and not backups.is_serving(broker):
        raise exits.CommandExit(
            exits.FAILED,
            f"error: the backup was restored, but the broker cannot start: {stalled['message']}; "
            f"the previous database is {REPLACED_PREFIX}{progress['id']}",
        )
    return ready_condition(broker).get("reason") == "Suspended"


def _print_result(cli: Cli, broker: dict[str, Any]) -> None:
    progress = broker["status"]["restore"]
    if not cli.printer.format.is_table:
        cli.printer.value(progress)
    elif progress["phase"] == Phase.COMPLETED:
        cli.terminal.out(progress["message"])
    else:
        cli.terminal.out(f"restored {progress['backup']}; the Broker is still suspended")
    if _is_held(broker):
        cli.terminal.note("the broker is on hold until you run `anvilmq admin resume`")
