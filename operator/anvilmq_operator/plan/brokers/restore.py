"""The rules of a requested restore. Its progress is in the Broker's `status.restore`.

Each phase is saved before the operator acts on it, so a restarted operator continues where it was.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from anvilmq_manifests.restore_requests import (
    ANNOTATION,
    EXCLUSIVE_PHASES,
    REPLACED_PREFIX,
    Phase,
    Request,
)
from anvilmq_operator import conditions, model
from anvilmq_operator.model import EffectiveBroker
from anvilmq_operator.plan import pods
from anvilmq_operator.plan.brokers import migration
from anvilmq_operator.plan.brokers.broker import Manifest, Observed, is_unbound
from anvilmq_operator.plan.upgrades import image_changes
from anvilmq_operator.reasons import Condition
from anvilmq_operator.render import names as n
from anvilmq_operator.render.restore import CONTAINER
from anvilmq_operator.restore_script import EXIT_REFUSED
from anvilmq_proto.v1.system_service_pb2 import GetServerInfoResponse

MAX_REQUEST_AGE_MS: Final = 3_600_000
"""An older request is refused, because its author no longer expects the data to be replaced."""
WAIT_MS: Final = 600_000
"""The time limit for an unreachable broker, for the broker to stop, and for the pod to start."""
MAX_ATTEMPTS: Final = 6
APPLYING: Final = "applying the resources to the restored database"
"""The message of the phase Starting once the broker is serving on hold."""
_FIRST_SCHEMA_WITH_HOLD: Final = 23
_FIRST_SCHEMA_WITH_HELD_RETURN: Final = 32
"""The schema of the first release that can put a replaced database on hold."""
_DESCRIPTIONS: Final = {
    Phase.VERIFYING: "verifying the backup while the broker keeps serving",
    Phase.STOPPING: "waiting for the broker to stop",
    Phase.RESTORING: f"restoring the backup in the pod {n.RESTORE}",
    Phase.STARTING: "waiting for the broker to start on the restored database",
    Phase.BACKING_UP: "backing up the restored database",
}


class Restore(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of `status.restore`.

    Attributes:
        time: When the phase or the latest attempt began.
        attempts: How many pods have been created. It returns to 0 once the last one is deleted.
    """

    id: str
    backup: str
    image: str
    phase: Phase
    time: str
    message: str = ""
    hold: bool = False
    attempts: int = 0

    @property
    def stops_broker(self) -> bool:
        return self.phase in (Phase.STOPPING, Phase.RESTORING)

    @property
    def is_running(self) -> bool:
        return self.phase in _DESCRIPTIONS

    @property
    def is_of_replaced_database(self) -> bool:
        return self.backup.startswith(REPLACED_PREFIX)

    def enter(self, phase: Phase, now_ms: int, message: str = "") -> Restore:
        """Move to another phase."""
        message = (message or _DESCRIPTIONS[phase])[: conditions.MAX_MESSAGE]
        return replace(self, phase=phase, time=conditions.rfc3339(now_ms), message=message)

    def refuse(self, cause: str, now_ms: int) -> Restore:
        """End a restore that has not changed the data."""
        return self.enter(Phase.REFUSED, now_ms, cause)

    def complete(self, now_ms: int, warning: str = "") -> Restore:
        """End a restore whose database is being served."""
        message = f"restored {self.backup}; the previous database is {REPLACED_PREFIX}{self.id}"
        return self.enter(Phase.COMPLETED, now_ms, f"{message}; {warning}" if warning else message)

    def is_overdue(self, now_ms: int, extra_ms: int = 0) -> bool:
        """Return whether the phase has lasted longer than its time limit."""
        return now_ms - (conditions.parse_ms(self.time) or 0) > WAIT_MS + extra_ms


def from_status(status: Mapping[str, Any]) -> Restore | None:
    """Return the latest restore, if there has been one."""
    restore: Restore | None = msgspec.convert(status.get("restore"), Restore | None)
    return restore


def new_request(broker: model.Resource, latest: Restore | None) -> Request | None:
    """Return the Broker's annotated request if it can start now. Raises msgspec.DecodeError."""
    if ANNOTATION not in broker.annotations:
        return None
    if latest is not None and (latest.phase in EXCLUSIVE_PHASES or latest.attempts):
        return None
    request = msgspec.json.decode(broker.annotations[ANNOTATION], type=Request)
    latest_id = latest.id if latest else ""
    is_next = request.previous_id == latest_id and request.id != latest_id
    return request if is_next and request.broker_uid == broker.uid else None


def begin(request: Request, observed: Observed, broker: EffectiveBroker, now_ms: int) -> Restore:
    """Accept or refuse a request."""
    restore = Restore(
        request.id, request.backup, request.image, Phase.VERIFYING, "", hold=request.hold
    ).enter(Phase.VERIFYING, now_ms)
    if now_ms - (conditions.parse_ms(request.time) or 0) > MAX_REQUEST_AGE_MS:
        return restore.refuse("the request is more than an hour old; make it again", now_ms)
    image = image_changes.current_image(observed)
    if request.image != image:
        return restore.refuse(f"the broker's image has changed to {image}; try again", now_ms)
    if cause := obstacle(observed, broker):
        return restore.refuse(cause, now_ms)
    return restore


def obstacle(observed: Observed, broker: EffectiveBroker) -> str:
    """Return why this Broker has no volume to restore into, or an empty string."""
    if migration.is_needed(observed, broker):
        return "the Broker is migrating between stores; wait until that has finished"
    if broker.uses_postgres:
        return "the data is in PostgreSQL; restore that database instead"
    if observed.claim is None or is_unbound(observed.claim):
        return f"volume claim {n.CLAIM} has no volume; wait until it is bound"
    if pods.is_deleting(observed.claim):
        return f"volume claim {n.CLAIM} is being deleted; wait for its replacement"
    return ""


def after_stopping(
    restore: Restore, observed: Observed, broker: EffectiveBroker, now_ms: int
) -> Restore:
    """Move on once the broker's pod is gone and its StatefulSet will not create another."""
    workload = observed.stateful_set
    is_scaled_down = workload is None or not workload["spec"].get("replicas")
    if is_scaled_down and observed.pod is None and not observed.serves:
        return restore.enter(Phase.RESTORING, now_ms)
    if restore.is_overdue(now_ms, broker.grace_s * 1_000):
        cause = "the broker did not stop within ten minutes; see `kubectl anvilmq status`"
        return restore.refuse(cause, now_ms)
    return restore


def needs_hold(restore: Restore, broker: model.Resource, default_image: str) -> bool:
    """Return whether the restored database starts on hold, which it does if its image can."""
    if restore.hold:
        return True
    needed = _FIRST_SCHEMA_WITH_HOLD
    if restore.is_of_replaced_database:
        needed = _FIRST_SCHEMA_WITH_HELD_RETURN
    for schema in broker.status.get("schemas", ()):
        if schema["image"] == restore.image:
            return bool(schema["version"] >= needed)
    return restore.image == default_image


def is_own_hold(restore: Restore, info: GetServerInfoResponse) -> bool:
    """Return whether the operator added the hold. One that came with the data is older."""
    if restore.hold or restore.phase is not Phase.STARTING or not info.restore_held_at_ms:
        return False
    return info.restore_held_at_ms >= info.restore_origin.restored_at_ms


def has_crashed(pod: Manifest) -> bool:
    """Return whether the pod has ended without a result, so that another must take its place."""
    code = _exit(pod).get("exitCode")
    has_ended = code is not None or pods.phase(pod) == "Failed"
    return has_ended and code not in (0, EXIT_REFUSED)


def after_attempt(restore: Restore, pod: Manifest, warning: str, now_ms: int) -> Restore:
    """Interpret the state of this restore's pod. `warning` is its latest warning Event."""
    ended = _exit(pod)
    last_line = ended.get("message", "").strip().rpartition("\n")[2]
    if ended.get("exitCode") == 0:
        return restore.enter(Phase.STARTING, now_ms)
    if ended.get("exitCode") == EXIT_REFUSED:
        return restore.refuse(last_line or "the backup cannot be restored", now_ms)
    if has_crashed(pod) and restore.attempts >= MAX_ATTEMPTS:
        cause = last_line or ended.get("reason") or "it was evicted"
        return give_up(restore, f"the pod {n.RESTORE} keeps failing ({cause})", now_ms)
    if (deleted_ms := conditions.parse_ms(pod["metadata"].get("deletionTimestamp"))) is not None:
        if now_ms - deleted_ms > WAIT_MS:
            return _fail(restore, f"the node of the pod {n.RESTORE} is not responding", now_ms)
        return restore
    if pods.phase(pod) in ("Running", "Failed"):
        return replace(restore, message=_DESCRIPTIONS[Phase.RESTORING])
    cause = pods.waiting_reason(pod) or warning or "it is pending"
    if restore.is_overdue(now_ms):
        problem = f"the pod {n.RESTORE} did not start within ten minutes ({cause})"
        return give_up(restore, problem, now_ms)
    message = f"waiting for the pod {n.RESTORE} to start: {cause}"
    return replace(restore, message=message[: conditions.MAX_MESSAGE])


def give_up(restore: Restore, cause: str, now_ms: int) -> Restore:
    """End a restore whose latest pod cannot run. An earlier pod may have begun the swap."""
    if restore.attempts <= 1:
        return restore.refuse(cause, now_ms)
    return _fail(restore, cause, now_ms)


def _fail(restore: Restore, cause: str, now_ms: int) -> Restore:
    message = (
        f"the restore was interrupted, so request it again; if the previous database has been "
        f"moved, it is {REPLACED_PREFIX}{restore.id}; {cause}"
    )
    return restore.enter(Phase.FAILED, now_ms, message)


def keeps_image(restore: Restore, broker: model.Resource) -> bool:
    """Return whether a change of the image must wait for the restore."""
    if restore.phase in EXCLUSIVE_PHASES:
        return True
    # After the swap, another image may be the remedy for a broker that does not start.
    is_stalled = conditions.is_true(broker.status, Condition.STALLED)
    return restore.is_running and not (broker.spec.get("image") or is_stalled)


def _exit(pod: Manifest) -> Manifest:
    return pods.last_exit(pod, CONTAINER)
