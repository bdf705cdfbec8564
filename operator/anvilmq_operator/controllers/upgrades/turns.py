"""Follows every Broker's part in an upgrade, and tells each reconciliation which image and defaults
to use.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import msgspec
from msgspec.structs import replace

from anvilmq_operator import conditions, model
from anvilmq_operator.clients.rpc import Brokers
from anvilmq_operator.clock import Clock
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.controllers.registry import Registry
from anvilmq_operator.controllers.upgrades.upgrade_backups import UpgradeBackups
from anvilmq_operator.plan import rollout
from anvilmq_operator.plan.brokers import migration
from anvilmq_operator.plan.brokers.broker import Observed
from anvilmq_operator.plan.upgrades import (
    image_changes,
    paced_defaults,
    proof,
    upgrade,
)
from anvilmq_operator.plan.upgrades.image_changes import Changes, Schema
from anvilmq_operator.plan.upgrades.proof import Values
from anvilmq_operator.plan.upgrades.upgrade import Member, Policy, Progress, Turn
from anvilmq_operator.reasons import Condition, Reason
from anvilmq_operator.settings import Settings
from anvilmq_operator.telemetry import Telemetry


class UpgradeStage(msgspec.Struct, frozen=True):
    """The image and defaults for a reconciliation. During a backup, they are the previous ones."""

    image: str
    defaults: model.BrokerDefaults
    condition: DesiredCondition
    is_backing_up: bool


@dataclass
class _Followed:
    """The upgrade state of one Broker. Its turn and changes are read from the status only once,
    because watches lag.

    Attributes:
        member: The Broker's image, health and turn, as the rules of an upgrade see them.
        changes: The latest changes of its image, newest first.
        schemas: The schema versions of its latest images, newest first.
        refused_image: The default image, if that has refused its database.
        applied: The defaults that its workload was rendered from, if they are known.
        held: Those of them that it keeps until its turn.
        defaults_record: The value of `status.defaults`. Unlike `applied`, it holds only values from
            the operator's settings, which the namespace's users cannot edit.
        is_blocked: Whether its last reconciliation ended before it could have taken a turn.
        is_too_old: Whether its spec uses a field that its current image does not support.
    """

    uid: str
    member: Member
    changes: Changes
    schemas: tuple[Schema, ...] = ()
    refused_image: str = ""
    applied: Values | None = None
    held: Values = field(default_factory=dict)
    defaults_record: str = ""
    is_blocked: bool = False
    is_too_old: bool = False


class Upgrades:
    """Moves the Brokers to a new default image and new defaults, a few at a time.

    A Broker's *turn* is its own upgrade: a backup, a restart with the new image, and then success
    or failure. A *member* is the state of one Broker. It is *absent* if it cannot restart now, for
    example because it is paused. A *bystander* is an absent or unhealthy Broker, which gets the
    image without a turn.

    No method awaits, so two reconciliations cannot both take the last free turn.
    """

    def __init__(
        self,
        settings: Settings,
        brokers: Brokers,
        registry: Registry,
        clock: Clock,
        queue: Callable[[model.Key], None],
    ) -> None:
        image = model.default_image(settings.broker_defaults, settings.broker_image)
        self._defaults = settings.broker_defaults
        self._values = paced_defaults.values_of(self._defaults)
        self._policy = Policy(
            image,
            settings.max_concurrent_upgrades,
            settings.upgrade_timeout_seconds * 1_000,
            proof.marks(self._values, paced_defaults.FIELDS),
        )
        self._registry = registry
        self._clock = clock
        self._queue = queue
        self._followed: dict[str, _Followed] = {}
        self._last_progress = Progress()
        self.backups = UpgradeBackups(settings, brokers, clock, queue)

    def load(self, broker: model.Resource) -> None:
        """Record a Broker's state. Every Broker must be loaded before any is reconciled."""
        namespace = broker.key.namespace
        followed = self._followed.get(namespace)
        if followed is None or followed.uid != broker.uid:
            followed = _from_status(broker)
            self._followed[namespace] = followed
        followed.member = _with_spec_and_health(broker, followed.member)
        self._compare_defaults(followed, broker)
        self._compare_schemas(followed)
        # `set_aside` marks the Broker as absent. A Broker whose last reconciliation could not
        # proceed (`is_blocked`) cannot restart either, so it also counts as absent.
        if followed.is_blocked or _is_absent(broker):
            followed.member = upgrade.set_aside(followed.member)
        if broker.is_paused:
            self._abandon_backup(followed)  # The backup could be stale by the time the pause ends.

    def observe(self, broker: model.Resource) -> None:
        """Record a Broker's state. If it changed, queue the Brokers whose upgrade that affects."""
        before = self._followed.get(broker.key.namespace)
        previous_member = before.member if before else None
        self.load(broker)
        if self._followed[broker.key.namespace].member != previous_member:
            self._queue_affected()

    def forget(self, namespace: str) -> None:
        """Stop following a deleted Broker."""
        self.backups.forget(namespace)
        if self._followed.pop(namespace, None) is not None:
            self._queue_affected()

    def set_blocked(self, namespace: str) -> None:
        """Mark a Broker that cannot be reconciled as absent, so that the others can go first.

        Its pending backup is dropped, because it could become stale. The next `advance` clears
        the mark.
        """
        followed = self._followed.get(namespace)
        if followed is not None and not followed.is_blocked:
            followed.is_blocked = True
            followed.member = upgrade.set_aside(followed.member)
            self._abandon_backup(followed)
            self._queue_affected()

    def set_too_old(self, namespace: str, *, is_too_old: bool) -> None:
        """Record whether a Broker's image is too old, so that it is upgraded first."""
        if followed := self._followed.get(namespace):
            followed.is_too_old = is_too_old

    def is_in_turn(self, namespace: str) -> bool:
        """Return whether a Broker's turn has started and has no result yet."""
        followed = self._followed.get(namespace)
        return followed is not None and upgrade.is_in_turn(followed.member, self._policy)

    def awaits_result(self, namespace: str) -> bool:
        """Return whether a Broker has a turn that has not succeeded yet. A failed turn counts,
        because it can recover.
        """
        followed = self._followed.get(namespace)
        turn = followed.member.turn if followed else None
        return turn is not None and turn.phase is not upgrade.Phase.SUCCEEDED

    def is_coming(self, namespace: str) -> bool:
        """Return whether a namespace's broker is being upgraded, or is waiting for an upgrade that
        has not stopped.
        """
        followed = self._followed.get(namespace)
        if followed is None or followed.member.is_absent:
            return False
        if upgrade.is_waiting(followed.member, self._policy):
            if not upgrade.lacks_image(followed.member, self._policy):
                return False
            members = [one.member for one in self._followed.values()]
            return not upgrade.progress(members, self._policy, self._clock.wall_ms()).is_stopped
        turn = followed.member.turn
        return self.is_in_turn(namespace) and turn is not None and bool(turn.image)

    def applied_defaults(self, observed: Observed) -> model.BrokerDefaults:
        """Return the defaults that a Broker has until its turn. Call this before `advance`."""
        self.load(observed.broker)
        followed = self._followed[observed.broker.key.namespace]
        self._read_workload(followed, observed)
        return paced_defaults.with_values(self._defaults, followed.held)

    def lacks_schema(self, namespace: str) -> bool:
        """Return whether a Broker has yet to report the schema version of its outgoing image."""
        member = self._followed[namespace].member
        return upgrade.lacks_image(member, self._policy) and member.served_image != member.image

    def note_schema(self, observed: Observed, version: int) -> None:
        """Record the schema version that a broker has reported."""
        followed = self._followed.get(observed.broker.key.namespace)
        if followed is not None and version and observed.is_rolled_out:
            schema = Schema(image_changes.current_image(observed), version)
            followed.schemas = image_changes.with_schema(followed.schemas, schema)
            known = self._policy.schema
            self._compare_schemas(followed)
            if self._policy.schema != known:
                # This decides whether the Brokers with a later schema can get the default image.
                for namespace, other in self._followed.items():
                    if other.member.schema > (known or self._policy.schema):
                        self._queue(model.broker_key(namespace))

    def advance(
        self, observed: Observed, spec: model.BrokerSpec, *, is_running: bool
    ) -> UpgradeStage:
        """Move a Broker's upgrade forward, and return what it must use now.

        The caller must save the status from `with_records` before it changes the workload.

        Args:
            is_running: Whether every replica runs the workload's current image and responds.
        """
        namespace = observed.broker.key.namespace
        now_ms = self._clock.wall_ms()
        followed = self._refresh(observed)
        member = followed.member

        progress = self._progress()
        decision = upgrade.decide(member, progress, self._policy, now_ms, is_running=is_running)
        # If a bystander is only down for a restart, postpone its new image so that it can be backed
        # up first. Do not postpone it if the user has just removed spec.image (`was_pinned`),
        # because a user's edit takes effect at once.
        may_wait_for_restart = (
            namespace in progress.bystanders
            and upgrade.lacks_image(member, self._policy)
            and not member.was_pinned
        )
        if may_wait_for_restart and image_changes.is_restarting(observed, spec, now_ms):
            decision = upgrade.Decision(member.image, member.turn)

        # The Broker keeps its current image until the backup has an outcome. Its turn then moves
        # from the BackingUp phase to Restarting.
        is_backing_up = self._advance_backup(followed, observed, spec, decision.image)
        turn = decision.turn if is_backing_up else upgrade.after_backup(decision.turn, now_ms)
        followed.member = replace(member, turn=turn)

        has_turn_changed = followed.member != member
        if has_turn_changed or upgrade.is_waiting(member, self._policy):
            progress = self._queue_affected()  # Other Brokers may be able to start now.
        condition = upgrade.condition(
            followed.member, decision, progress, self._policy, is_backing_up=is_backing_up
        )
        defaults = self._defaults
        if is_backing_up or not decision.gets_defaults:
            defaults = paced_defaults.with_values(defaults, followed.held)
        image = member.image if is_backing_up else decision.image
        return UpgradeStage(image, defaults, condition, is_backing_up)

    def note_workload(self, observed: Observed) -> None:
        """Record the image and the defaults that a Broker has at the end of a reconciliation."""
        if followed := self._followed.get(observed.broker.key.namespace):
            self._read_workload(followed, observed)
            followed.changes = image_changes.with_applied(followed.changes, followed.member.image)
            if followed.applied is not None and not followed.held:
                followed.defaults_record = paced_defaults.encode(self._values)

    def with_records(self, broker: model.Resource, status: dict[str, Any]) -> dict[str, Any]:
        """Return the status with up-to-date records of upgrades. Empty ones are left out."""
        followed = self._followed.get(broker.key.namespace)
        if followed is None or followed.uid != broker.uid:
            return status
        records = {
            "upgrade": msgspec.json.decode(msgspec.json.encode(followed.member.turn)),
            "schemas": [msgspec.to_builtins(schema) for schema in followed.schemas],
            "refusedImage": followed.refused_image,
            "defaults": followed.defaults_record,
            "imageChanges": [msgspec.to_builtins(change) for change in followed.changes],
        }
        kept = {name: value for name, value in status.items() if name not in records}
        return kept | {name: value for name, value in records.items() if value}

    def measure(self, telemetry: Telemetry) -> None:
        """Publish the state of each Broker whose upgrade is unfinished."""
        telemetry.upgrades.clear()
        for namespace, followed in self._followed.items():
            if upgrade.has_failed(followed.member, self._policy, self._clock.wall_ms()):
                telemetry.upgrades.labels(namespace, "failed").set(1)
            elif upgrade.is_in_turn(followed.member, self._policy):
                telemetry.upgrades.labels(namespace, "upgrading").set(1)
            elif upgrade.is_waiting(followed.member, self._policy):
                telemetry.upgrades.labels(namespace, "waiting").set(1)

    def _refresh(self, observed: Observed) -> _Followed:
        """Update and return a Broker's upgrade state, using the objects its reconciliation read."""
        namespace = observed.broker.key.namespace
        if previous := self._followed.get(namespace):
            # `is_blocked` means that an earlier reconciliation could not proceed. This one has
            # reached the upgrade, so clear the flag before `load` counts the Broker as absent.
            previous.is_blocked = False
        self.load(observed.broker)  # Creates the state if the Broker is new or was recreated.
        followed = self._followed[namespace]
        has_healthy_conditions = followed.member.is_healthy
        followed.member = replace(
            followed.member,
            is_healthy=has_healthy_conditions and observed.serves,
            has_new_volume=image_changes.has_new_volume(followed.changes, observed),
        )
        member = followed.member
        # An image that has served this database before cannot be too old for it.
        is_untried = member.image == self._policy.image != member.served_image
        if is_untried and image_changes.is_database_refused(observed):
            followed.refused_image = member.image
            self._compare_schemas(followed)
        if not member.image:
            self._avoid_failed_changes(followed, observed.broker)
        return followed

    def _read_workload(self, followed: _Followed, observed: Observed) -> None:
        followed.member = replace(followed.member, image=image_changes.current_image(observed))
        followed.applied = paced_defaults.of_workload(observed.workload) or followed.applied
        self._compare_defaults(followed, observed.broker)

    def _compare_defaults(self, followed: _Followed, broker: model.Resource) -> None:
        """Find the defaults that a Broker keeps until its turn."""
        image = followed.member.image or self._policy.image
        followed.held = paced_defaults.held(broker, image, followed.applied or {}, self._defaults)
        overridden = paced_defaults.overridden(broker.spec)
        followed.member = replace(
            followed.member,
            due_defaults=proof.marks(self._values, followed.held),
            overridden_defaults=proof.marks(self._values, overridden),
        )

    def _compare_schemas(self, followed: _Followed) -> None:
        """Update what is known about a Broker's database, and the default image's schema."""
        for schema in followed.schemas:
            # A tag can move to a newer build, so trust the highest version.
            if schema.image == self._policy.image and schema.version > self._policy.schema:
                self._policy = replace(self._policy, schema=schema.version)
        if followed.member.pinned_image or followed.refused_image != self._policy.image:
            followed.refused_image = ""
        latest = followed.schemas[0] if followed.schemas else Schema("", 0)
        followed.member = replace(
            followed.member,
            served_image=latest.image,
            schema=latest.version,
            fallback_image=image_changes.image_before(followed.changes, followed.refused_image),
        )

    def _avoid_failed_changes(self, new: _Followed, broker: model.Resource) -> None:
        """While an unproven upgrade is stopped, treat a new Broker as if it had the previous
        values.
        """
        state = self._progress()
        if not state.is_stopped or state.is_proven:
            return
        working: list[Schema] = []
        previous_values: dict[str, Any] = {}
        for other in self._followed.values():
            if record := paced_defaults.decode(other.defaults_record):
                previous_values |= {path: record[path] for path in other.held}
            if upgrade.lacks_image(other.member, self._policy) and other.member.is_healthy:
                working.append(Schema(other.member.image, other.member.schema))
            elif upgrade.has_failed(other.member, self._policy, self._clock.wall_ms()):
                working += other.schemas[:1]
        # A namespace's users can choose its image, so they must not be able to spread their own.
        trusted = [
            schema
            for schema in working
            if rollout.is_same_repository(schema.image, self._policy.image)
        ]
        if trusted and not new.member.pinned_image:
            newest = max(trusted, key=lambda schema: schema.version)
            new.member = replace(new.member, image=newest.image)
        new.applied = {**self._values, **previous_values}
        self._compare_defaults(new, broker)

    def _advance_backup(
        self, followed: _Followed, observed: Observed, spec: model.BrokerSpec, image: str
    ) -> bool:
        """Return whether the Broker must wait for a backup before it gets `image`.

        If `image` is new to it, this adds the change to its history (newest first), requests the
        backup, and stores the outcome once there is one.
        """
        namespace = followed.member.namespace
        changes = image_changes.updated(
            followed.changes, observed, spec, image, self._clock.wall_ms()
        )
        if changes and changes[0].is_pending:
            latest = self.backups.poll(
                namespace, changes[0], can_start=image_changes.can_back_up(observed, spec)
            )
            changes = (latest, *changes[1:])
        followed.changes = changes
        if changes and changes[0].is_pending:
            return True
        self.backups.forget(namespace)  # No backup is awaited, so drop any request for one.
        return False

    def _abandon_backup(self, followed: _Followed) -> None:
        """Drop an image change that is waiting for its backup, so that the Broker's next turn makes
        a fresh backup.
        """
        followed.changes = tuple(change for change in followed.changes if not change.is_pending)
        self.backups.forget(followed.member.namespace)

    def _progress(self) -> Progress:
        """Work out whose turn is next.

        A Broker goes first if its current image lacks a feature that is used by its own spec or by
        another resource in its namespace.
        """
        members = [followed.member for followed in self._followed.values()]
        if any(upgrade.is_waiting(member, self._policy) for member in members):
            needed = self._registry.needing_newer_broker()
            needed |= {
                namespace for namespace, followed in self._followed.items() if followed.is_too_old
            }
            members = [replace(member, is_needed=member.namespace in needed) for member in members]
        return upgrade.progress(members, self._policy, self._clock.wall_ms())

    def _queue_affected(self) -> Progress:
        """Return the upgrade's new progress, and queue the Brokers that its change affects."""
        before = self._last_progress
        state = self._progress()
        self._last_progress = state
        # These Brokers may now get the new image.
        affected = set(
            (state.next_turns - before.next_turns) | (state.bystanders - before.bystanders)
        )
        if state.is_stopped != before.is_stopped:
            # Every waiting Broker shows in its UpToDate condition whether the upgrade has stopped.
            affected |= {
                name
                for name, one in self._followed.items()
                if upgrade.is_waiting(one.member, self._policy)
            }
        if before.is_proof_awaited and not state.is_proof_awaited:
            # The upgrade no longer waits for a first success to prove that the image can open
            # existing data. A Broker with a replaced volume could not give that proof, so its turn
            # was left unfinished. Queue it, because its turn can now succeed.
            affected |= {name for name, one in self._followed.items() if one.member.has_new_volume}
        for namespace in affected:
            self._queue(model.broker_key(namespace))
        return state


def _from_status(broker: model.Resource) -> _Followed:
    """Restore a Broker's upgrade state from its status, when the operator first sees it."""
    image = broker.status.get("image", "")
    turn = msgspec.convert(broker.status.get("upgrade"), Turn | None)
    changes = msgspec.convert(broker.status.get("imageChanges", ()), Changes)
    if turn is not None and turn.image not in ("", image) and changes:
        latest = changes[0]
        if latest.applied and latest.image != image:
            # Neither the turn nor the history names the Broker's actual image, so the turn is
            # obsolete. This happens after `helm rollback` to an older operator, which changes the
            # image without updating these records.
            turn = None
    defaults_record = broker.status.get("defaults", "")
    return _Followed(
        broker.uid,
        Member(broker.key.namespace, image, turn=turn),
        changes,
        schemas=msgspec.convert(broker.status.get("schemas", ()), tuple[Schema, ...]),
        refused_image=broker.status.get("refusedImage", ""),
        applied=paced_defaults.decode(defaults_record),
        defaults_record=defaults_record,
    )


def _with_spec_and_health(broker: model.Resource, member: Member) -> Member:
    """Return the member with the Broker's pinned image, and the health from its conditions."""
    status = broker.status
    # BrokerTooOld does not count as unhealthy, because the upgrade is its remedy.
    is_stalled = conditions.reason_of(status, Condition.STALLED) not in (
        Reason.OK,
        Reason.BROKER_TOO_OLD,
    )
    is_unreachable = conditions.reason_of(status, Condition.REACHABLE) == Reason.UNREACHABLE
    return replace(
        member,
        pinned_image=broker.spec.get("image") or "",
        # The last reconciliation wrote this condition, so it shows whether spec.image was set
        # before the latest edit.
        was_pinned=conditions.reason_of(status, Condition.UP_TO_DATE) == Reason.PINNED,
        is_healthy=conditions.is_true(status, Condition.READY)
        and not (is_stalled or is_unreachable),
        is_absent=False,  # The caller sets this again if it still applies.
    )


def _is_absent(broker: model.Resource) -> bool:
    """Return whether a Broker cannot restart with a new image now."""
    is_suspended = bool(broker.spec.get("suspend"))
    return (
        broker.deleting or broker.is_paused or is_suspended or migration.is_reported(broker.status)
    )
