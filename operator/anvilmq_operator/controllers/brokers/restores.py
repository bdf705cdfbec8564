"""Executes a Broker's requested restore, and follows the identity of its database."""

from collections.abc import Callable
from typing import Final

import msgspec
from msgspec.structs import replace

from anvilmq import errors
from anvilmq_manifests.restore_requests import ANNOTATION, Phase
from anvilmq_operator import model
from anvilmq_operator.clients import observe
from anvilmq_operator.controllers.brokers import broker_events
from anvilmq_operator.controllers.context import RESYNC, Context
from anvilmq_operator.controllers.upgrades.upgrade_backups import is_final
from anvilmq_operator.errors import KubeError
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import pods, view
from anvilmq_operator.plan.brokers import data_loss
from anvilmq_operator.plan.brokers import restore as rules
from anvilmq_operator.plan.brokers.broker import Manifest, Observed, is_managed
from anvilmq_operator.plan.brokers.data_loss import Database
from anvilmq_operator.plan.brokers.restore import Restore
from anvilmq_operator.plan.upgrades import image_changes
from anvilmq_operator.render import names as n
from anvilmq_operator.render.restore import REQUEST_ID, restore_pod
from anvilmq_proto.v1 import system_service_pb2 as pb

POLL_S: Final = 2.0
BACKUP_LABEL: Final = "after-restore"
_COPY_TIMEOUT_S: Final = 3_600
_LIST_TIMEOUT_S: Final = 300


class Restorer:
    """The part of one reconciliation that concerns restores.

    Attributes:
        resource: The Broker, with the status that `advance` has written.
        restore: The latest restore, if there has been one.
    """

    def __init__(
        self,
        ctx: Context,
        resource: model.Resource,
        broker: EffectiveBroker,
        with_image: Callable[[str], EffectiveBroker],
    ) -> None:
        self._ctx = ctx
        self._with_image = with_image
        self._broker = broker
        self._namespace = resource.key.namespace
        self.resource = resource
        self.restore = rules.from_status(resource.status)

    async def advance(self, observed: Observed) -> None:
        """Accept a new request, and take the restore through every phase that needs no wait."""
        await self._accept_request(observed)
        while (restore := self.restore) is not None:
            if restore.attempts and restore.phase is not Phase.RESTORING:
                await self._delete_pod()
                following = replace(restore, attempts=0)
            else:
                following = await self._step(restore, observed)
            if not await self._save(following) or following.phase is restore.phase:
                break
        if self.restore is not None and self.restore.is_running and not self._awaits_user():
            self._ctx.queue.add(self.resource.key, POLL_S)

    def keeps_image(self, observed: Observed) -> str:
        """Return why the broker's image must not change now, or an empty string."""
        if self.restore is not None and rules.keeps_image(self.restore, self.resource):
            return "the image does not change until the restore has finished"
        if data_loss.is_volume_deleting(observed) and not self._broker.spec.suspend:
            return f"the image does not change while volume claim {n.CLAIM} is being deleted"
        return ""

    def identify(
        self, resource: model.Resource, observed: Observed, info: pb.GetServerInfoResponse | None
    ) -> Database | None:
        """Return the broker's database, and update a restore that was waiting for it to start.

        The caller must save both in one write, or a requested change of the database could later
        be reported as a loss. `info` is None if the broker has not responded.
        """
        database = data_loss.from_status(resource.status)
        if info is not None:
            has_backups = self._broker.spec.backup is not None
            database = data_loss.identify(resource, info, self.restore, has_backups=has_backups)
            if self.restore is not None and self.restore.phase is Phase.STARTING:
                self.restore = self._after_start(self.restore, info)
            if database is not None and database.checking:
                database = self._check_location(database, observed, info)
        return data_loss.acknowledged(database, resource)

    def reported_hold_ms(self, info: pb.GetServerInfoResponse | None) -> int:
        """Return when a hold that needs a person began, or 0. Call `identify` first."""
        if info is None:
            return 0
        restore = self.restore
        is_own = restore is not None and rules.is_own_hold(restore, info)
        if restore is not None and is_own and not restore.is_overdue(self._ctx.clock.wall_ms()):
            return 0
        return info.restore_held_at_ms

    def _awaits_user(self) -> bool:
        is_starting = self.restore is not None and self.restore.phase is Phase.STARTING
        return is_starting and self._broker.spec.suspend

    async def _accept_request(self, observed: Observed) -> None:
        try:
            request = rules.new_request(self.resource, self.restore)
        except msgspec.DecodeError as error:
            message = f"annotation {ANNOTATION} is ignored ({error}); use `kubectl anvilmq restore`"
            await self._ctx.events.post(self.resource, "RestoreRefused", message, warning=True)
            return
        if request is not None and "conditions" in self.resource.status:
            now_ms = self._ctx.clock.wall_ms()
            await self._save(rules.begin(request, observed, self._broker, now_ms))

    async def _save(self, restore: Restore) -> bool:
        """Write the restore to the status. Nothing may act on a phase that could not be saved."""
        if restore == self.restore:
            return True
        ctx, before = self._ctx, self.resource
        status = view.with_conditions(before, (), ctx.clock.wall_ms(), seen=False)
        status["restore"] = msgspec.to_builtins(restore)
        if not await ctx.write_status(before, status):
            return False
        if "restore" in ctx.statuses.undeclared(model.BROKER):
            message = "the Broker CRD is too old to record a restore; apply the crds/ directory"
            await ctx.events.post(before, "RestoreRefused", message, warning=True)
            return False
        await broker_events.post_restore(ctx.events, before, status)
        self.resource = replace(before, status=status)
        self.restore = restore
        return True

    async def _step(self, restore: Restore, observed: Observed) -> Restore:
        now_ms = self._ctx.clock.wall_ms()
        match restore.phase:
            case Phase.VERIFYING:
                following = self._verify(restore, observed, now_ms)
                if following.phase is Phase.STOPPING and (
                    cause := await self._dry_run_pod(restore, observed)
                ):
                    return restore.refuse(cause, now_ms)
                return following
            case Phase.STOPPING:
                if cause := rules.obstacle(observed, self._broker):
                    return restore.refuse(cause, now_ms)
                return rules.after_stopping(restore, observed, self._broker, now_ms)
            case Phase.RESTORING:
                return await self._run_pod(restore, observed, now_ms)
            case Phase.BACKING_UP:
                return self._back_up(restore, now_ms)
        return restore

    def _verify(self, restore: Restore, observed: Observed, now_ms: int) -> Restore:
        """Have a serving broker check the backup. In every other case, only the pod checks it."""
        if not observed.serves or restore.is_of_replaced_database:
            return restore.enter(Phase.STOPPING, now_ms)
        request = pb.VerifyBackupRequest(path=restore.backup)
        result = self._ctx.slow_calls.poll(
            self._namespace,
            "VerifyBackup",
            restore.id,
            lambda admin: admin.verify_backup(request, timeout_s=_COPY_TIMEOUT_S),
        )
        if isinstance(result, pb.VerifyBackupResponse | errors.Unimplemented):
            return restore.enter(Phase.STOPPING, now_ms)
        if result is not None and (is_final(result) or restore.is_overdue(now_ms)):
            return restore.refuse(_describe(result), now_ms)
        return restore

    async def _dry_run_pod(self, restore: Restore, observed: Observed) -> str:
        """Return why the API server would reject the restore pod, or an empty string."""
        if await self._find_pod() is not None:
            return ""  # The request would be an invalid update of that pod.
        try:
            await self._ctx.kube.apply(self._render_pod(restore, observed), dry_run=True)
        except KubeError as error:
            if error.is_over_quota:
                return ""  # The broker's pod frees its share of the quota when it stops.
            if not (error.is_denied or error.is_invalid):
                raise
            return _describe_rejected_pod(error)
        return ""

    def _render_pod(self, restore: Restore, observed: Observed) -> Manifest:
        broker = self._with_image(restore.image)
        hold = rules.needs_hold(restore, self.resource, self._ctx.settings.broker_image)
        return restore_pod(observed.names, broker, restore.id, restore.backup, hold=hold)

    async def _run_pod(self, restore: Restore, observed: Observed, now_ms: int) -> Restore:
        pod = await self._find_pod()
        if pod is None:
            return await self._create_pod(restore, observed, now_ms)
        if not is_managed(pod):
            cause = f"Pod {n.RESTORE} is not managed by the operator; rename or remove it"
            return rules.give_up(restore, cause, now_ms)
        if (pod["metadata"].get("annotations") or {}).get(REQUEST_ID) != restore.id:
            if restore.is_overdue(now_ms):
                return rules.give_up(restore, f"the previous pod {n.RESTORE} remains", now_ms)
            await self._delete_pod()
            return restore
        is_pending = pods.phase(pod) == "Pending"
        warning = await observe.last_warning(self._ctx.kube, pod) if is_pending else ""
        following = rules.after_attempt(restore, pod, warning, now_ms)
        if following.phase is Phase.RESTORING and rules.has_crashed(pod):
            await self._delete_pod()
        return following

    async def _create_pod(self, restore: Restore, observed: Observed, now_ms: int) -> Restore:
        # Count the attempt first, so that a pod which has come and gone is never overlooked.
        attempt = replace(restore, attempts=restore.attempts + 1).enter(Phase.RESTORING, now_ms)
        if cause := rules.obstacle(observed, self._broker):
            return rules.give_up(attempt, cause, now_ms)
        if attempt.attempts > rules.MAX_ATTEMPTS:
            return rules.give_up(attempt, f"the pod {n.RESTORE} keeps disappearing", now_ms)
        if not await self._save(attempt):
            return restore
        try:
            await self._ctx.kube.apply(self._render_pod(restore, observed))
        except KubeError as error:
            if not (error.is_denied or error.is_invalid):
                raise
            return rules.give_up(attempt, _describe_rejected_pod(error), now_ms)
        return attempt

    async def _find_pod(self) -> Manifest | None:
        return await self._ctx.kube.find("Pod", self._namespace, n.RESTORE)

    async def _delete_pod(self) -> None:
        pod = await self._find_pod()
        if pod is not None and is_managed(pod) and not pods.is_deleting(pod):
            await self._ctx.kube.delete("Pod", self._namespace, n.RESTORE, pod["metadata"]["uid"])

    def _after_start(self, restore: Restore, info: pb.GetServerInfoResponse) -> Restore:
        now_ms = self._ctx.clock.wall_ms()
        if not data_loss.is_result_of(restore, info):
            cause = "the broker has started on other data, so its volume may have been replaced"
            return restore.enter(Phase.FAILED, now_ms, cause)
        if info.restore_held_at_ms and not self._apply_resources(restore, info):
            if restore.message == rules.APPLYING:
                return restore
            return restore.enter(Phase.STARTING, now_ms, rules.APPLYING)
        if self._broker.spec.backup is None:
            return restore.complete(now_ms)
        self._ctx.queue.add(self.resource.key, POLL_S)
        return restore.enter(Phase.BACKING_UP, now_ms)

    def _apply_resources(self, restore: Restore, info: pb.GetServerInfoResponse) -> bool:
        """Have the definitions sent to a held broker, and then end the operator's own hold.

        Return whether that is done. The backup must follow it, or it would contain the hold.
        """
        ctx = self._ctx
        database = ctx.registry.note_new_database(self._namespace, info.store_id or restore.id)
        if not database.is_applied:
            ctx.queue.add(model.Key(RESYNC, self._namespace, ""), POLL_S)
            return False
        if not rules.is_own_hold(restore, info):
            return True
        # The next reconciliation sees whether this has succeeded.
        request = pb.ResumeBrokerRequest()
        ctx.slow_calls.poll(
            self._namespace, "ResumeBroker", restore.id, lambda admin: admin.resume_broker(request)
        )
        return False

    def _back_up(self, restore: Restore, now_ms: int) -> Restore:
        """Make the restored data the newest backup, so that `restoreFrom` cannot undo the
        restore.
        """
        request = pb.CreateBackupRequest(label=BACKUP_LABEL)
        result = self._ctx.slow_calls.poll(
            self._namespace,
            "CreateBackup",
            restore.id,
            lambda admin: admin.create_backup(request, timeout_s=_COPY_TIMEOUT_S),
        )
        if isinstance(result, pb.CreateBackupResponse):
            return restore.complete(now_ms)
        if result is not None and (is_final(result) or restore.is_overdue(now_ms)):
            warning = (
                "the newest backup still has the discarded data, so run `kubectl anvilmq admin "
                f"backup` once this is fixed: {_describe(result)}"
            )
            return restore.complete(now_ms, warning)
        return restore

    def _check_location(
        self, database: Database, observed: Observed, info: pb.GetServerInfoResponse
    ) -> Database:
        """Look for the backups of an earlier database. After a failure, the next call retries."""
        spec = self._broker.spec
        if spec.backup is None:
            return replace(database, checking=False)
        if not image_changes.uses_backup_location(observed, spec):
            return database  # The running pod would list an earlier location.
        request = pb.ListBackupsRequest()
        result = self._ctx.slow_calls.poll(
            self._namespace,
            "ListBackups",
            database.id,
            lambda admin: admin.list_backups(request, timeout_s=_LIST_TIMEOUT_S),
        )
        if isinstance(result, pb.ListBackupsResponse):
            return data_loss.after_check(database, result.unrestored_backup)
        if result is not None and is_final(result):
            # The backup for a new image waits for this check, and would fail in the same way.
            cause = f"its location cannot be listed: {result}"
            self._ctx.upgrades.backups.fail(self._namespace, cause)
        return database


def _describe_rejected_pod(error: KubeError) -> str:
    return f"cannot create the pod {n.RESTORE}: {error.message}"


def _describe(error: errors.AnvilError) -> str:
    return error.message if isinstance(error, errors.CallError) else str(error)
