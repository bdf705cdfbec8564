"""Paces the move of the Brokers to a new default image and to new `brokerDefaults`.

Each Broker gets the changes in a turn, in which it is backed up and restarted. One Broker goes
first. Once every change has been part of a successful turn, the upgrade is proven, and
`Policy.limit` Brokers take their turns at a time. With a limit of 0, they all go at once.

A *mark* identifies one change. The module `proof` decides which changes a turn proves.

A Broker is *pinned* if its `spec.image` is set, and *absent* if it cannot restart now, for example
because it is paused. A *bystander* is an absent or unhealthy Broker. Upgrading a bystander would
not show whether the image works, so bystanders get the image without a turn.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum

import msgspec

from anvilmq_operator import conditions
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.reasons import Condition, Reason, Status


class Phase(StrEnum):
    """Values of `status.upgrade.phase`."""

    BACKING_UP = "BackingUp"
    RESTARTING = "Restarting"
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"


class Turn(msgspec.Struct, frozen=True, omit_defaults=True):
    """The value of `status.upgrade`.

    Attributes:
        image: The default image, or an empty string if the Broker keeps another one.
        time: When the turn entered its phase.
        defaults: The marks of the other defaults that the turn changes.
    """

    image: str
    phase: Phase
    time: str
    defaults: tuple[str, ...] = ()

    @property
    def marks(self) -> frozenset[str]:
        images = [_image_mark(self.image)] if self.image else []
        return frozenset([*images, *self.defaults])


class Member(msgspec.Struct, frozen=True):
    """The state of one Broker during an upgrade.

    Attributes:
        image: The image of its workload, or an empty string for a new Broker.
        pinned_image: The value of `spec.image`.
        was_pinned: Whether `spec.image` was set at its last reconciliation.
        is_healthy: Whether it is ready and not stalled, so that a failure would be the image's
            fault.
        is_absent: Whether it cannot restart now, for example because it is paused or suspended.
        is_needed: Whether a resource in its namespace needs a newer broker.
        has_new_volume: Whether its volume was replaced after it got its image.
        due_defaults: The marks of the defaults that it lacks, and that would restart it.
        overridden_defaults: The marks of the defaults that its spec replaces.
        served_image: The image with which it last responded.
        schema: The schema version that it reported then, or 0.
        fallback_image: Its previous image, if the default one has refused its database.
    """

    namespace: str
    image: str = ""
    pinned_image: str = ""
    was_pinned: bool = False
    is_healthy: bool = True
    is_absent: bool = False
    is_needed: bool = False
    turn: Turn | None = None
    has_new_volume: bool = False
    due_defaults: frozenset[str] = frozenset()
    overridden_defaults: frozenset[str] = frozenset()
    served_image: str = ""
    schema: int = 0
    fallback_image: str = ""


class Policy(msgspec.Struct, frozen=True):
    """The settings of an upgrade.

    Attributes:
        limit: How many Brokers restart at a time. With 0, they all do.
        defaults: The marks of all the defaults, except the image.
        schema: The schema version of `image`, or 0 if no broker has reported it.
    """

    image: str
    limit: int
    timeout_ms: float
    defaults: frozenset[str] = frozenset()
    schema: int = 0


class Progress(msgspec.Struct, frozen=True):
    """The state of the whole upgrade.

    Attributes:
        is_proven: Whether every remaining change has been part of a successful turn.
        is_stopped: Whether failed turns keep any other from starting.
        next_turns: The namespaces whose turn can start now.
        bystanders: The namespaces that get the image now without a turn, because they could not
            prove it.
        is_proof_awaited: Whether some Broker is waiting for the image's first success.
    """

    is_proven: bool = False
    is_stopped: bool = False
    next_turns: frozenset[str] = frozenset()
    bystanders: frozenset[str] = frozenset()
    is_proof_awaited: bool = False


class Decision(msgspec.Struct, frozen=True):
    """A Broker's next image and defaults, and the turn to record before it gets them."""

    image: str
    turn: Turn | None = None
    gets_defaults: bool = False


def progress(members: Collection[Member], policy: Policy, now_ms: int) -> Progress:
    """Decide which Brokers can start a turn, and which get the image without one.

    There is a limited number of *places*. A turn takes one when it starts, and keeps it until it
    succeeds. The upgrade is stopped if failed turns fill every place and no turn is still running.
    """
    waiting = [member for member in members if is_waiting(member, policy)]
    proven: set[str] = set()
    required: set[str] = set()
    for member in members:
        phase = _phase(member, policy)
        if member.turn is not None and phase is not None:
            (proven if phase is Phase.SUCCEEDED else required).update(member.turn.marks)
    for member in filter(_can_prove_image, waiting):
        required |= _due(member, policy)
    is_proven = bool(proven) and required <= proven
    places = _count_places(len(members), policy, is_proven=is_proven)
    occupants = [member for member in members if _takes_place(member, policy, is_proven=is_proven)]
    failed = [member for member in occupants if has_failed(member, policy, now_ms)]
    is_stopped = len(failed) >= places and len(failed) == len(occupants)

    unproven = {member.namespace: _due(member, policy) - proven for member in waiting}
    next_turns = _choose_next_turns(waiting, unproven, free_places=places - len(occupants))

    # A bystander gets its changes only once they are proven, unless no proof is required or
    # possible.
    awaits_proof = policy.limit != 0 and bool(occupants or next_turns)
    bystanders = frozenset(
        member.namespace
        for member in waiting
        if member.namespace not in next_turns
        and not _can_prove_image(member)
        and not (awaits_proof and unproven[member.namespace])
    )
    image_mark = _image_mark(policy.image)
    is_proof_awaited = policy.limit != 0 and any(image_mark in marks for marks in unproven.values())
    return Progress(is_proven, is_stopped, next_turns, bystanders, is_proof_awaited)


def _count_places(broker_count: int, policy: Policy, *, is_proven: bool) -> int:
    """Return how many turns may be running or failed at the same time."""
    if policy.limit == 0:
        # There is no limit, so even the failure of every Broker must not stop the upgrade.
        return broker_count + 1
    return policy.limit if is_proven else 1


def _takes_place(member: Member, policy: Policy, *, is_proven: bool) -> bool:
    """Return whether a Broker has a running or failed turn that counts toward the limit."""
    phase = _phase(member, policy)
    if phase is None or phase is Phase.SUCCEEDED:
        return False
    if not is_proven:
        # Until the image is proven, count the turn even if the Broker is absent or pinned.
        # Otherwise, pinning a failed Broker to its old image would let the next Broker start a turn
        # with the same bad image.
        return True
    return not member.is_absent and not _has_left_turn(member, policy)


def _choose_next_turns(
    waiting: Collection[Member], unproven: Mapping[str, frozenset[str]], free_places: int
) -> frozenset[str]:
    """Return the namespaces of the waiting Brokers that start their turns now.

    `free_places` is how many more turns the limit allows. Brokers that failed with an earlier
    image start regardless of it, because this image may fix them. Any places that they leave go
    to healthy Brokers.
    """
    retries = {
        member.namespace for member in waiting if _failed_before(member) and not member.is_absent
    }
    eligible = [
        member for member in waiting if member.namespace not in retries and _can_prove_image(member)
    ]
    # `is_needed` Brokers go first, because a resource in their namespace uses a feature that their
    # current image lacks. Next are those whose turn would test the most changes.
    eligible.sort(
        key=lambda member: (
            not member.is_needed,
            -len(unproven[member.namespace]),
            member.namespace,
        )
    )
    remaining_places = max(0, free_places - len(retries))
    chosen = {member.namespace for member in eligible[:remaining_places]}
    return frozenset(retries | chosen)


def _can_prove_image(member: Member) -> bool:
    """Return whether a Broker is healthy and can restart, so that its turn would test the image."""
    return member.is_healthy and not member.is_absent


def decide(
    member: Member, state: Progress, policy: Policy, now_ms: int, *, is_running: bool
) -> Decision:
    """Return what one Broker should have now, and the new state of its turn.

    `is_running` is true if every replica runs `member.image` and responds.
    """
    image = _fixed_image(member, policy) or policy.image
    if _has_left_turn(member, policy):
        return Decision(image, _turn_after_pinning(member, state, policy, now_ms))
    is_due_for_image = _image_mark(policy.image) in _due(member, policy)
    if is_due_for_image and _has_edit_selected_default(member, policy):
        # An edit of spec.image takes effect at once. It counts as a turn, which lets a user choose
        # the first Broker. New defaults do not come with it, because the user has not chosen them.
        is_turn = _can_prove_image(member) and not member.due_defaults
        return Decision(image, _start_turn(member, policy, now_ms) if is_turn else None)
    if member.turn is not None and _phase(member, policy) is not None:
        # A replaced volume, as after a restore, does not show that the image can open existing
        # data, so it cannot give the first success that other Brokers are waiting for.
        would_be_false_proof = member.has_new_volume and state.is_proof_awaited
        has_succeeded = is_running and not _due(member, policy) and not would_be_false_proof
        turn = _advance_turn(member, member.turn, policy, now_ms, has_succeeded=has_succeeded)
        return Decision(image, turn, gets_defaults=True)
    if not _due(member, policy) or member.namespace in state.bystanders:
        return Decision(image, gets_defaults=True)  # It needs no turn.
    if member.namespace in state.next_turns:
        return Decision(image, _start_turn(member, policy, now_ms), gets_defaults=True)
    # The Broker waits. If its turn for an earlier change failed, keep that turn, which lets the
    # Broker skip the line. Drop a successful turn, or the earlier image would count as already
    # proven if it became the default again.
    kept_image = _fixed_image(member, policy) or member.image or image
    return Decision(kept_image, member.turn if _failed_before(member) else None)


def _has_edit_selected_default(member: Member, policy: Policy) -> bool:
    """Return whether the user has just removed spec.image, or set it to the default image.

    In the second case, the edit counts as new until the Broker's turn starts.
    """
    if not member.pinned_image:
        return member.was_pinned
    return member.pinned_image == policy.image and _phase(member, policy) is None


def after_backup(turn: Turn | None, now_ms: int) -> Turn | None:
    """Move a turn from BackingUp to Restarting, which starts its time limit. Return any other turn
    unchanged.
    """
    if turn is not None and turn.phase is Phase.BACKING_UP:
        return _enter(turn, Phase.RESTARTING, now_ms)
    return turn


def set_aside(member: Member) -> Member:
    """Mark a Broker as unable to restart now. A turn that is still backing up has changed nothing,
    and is dropped.
    """
    is_untouched = member.turn is not None and member.turn.phase is Phase.BACKING_UP
    return msgspec.structs.replace(
        member, is_absent=True, turn=None if is_untouched else member.turn
    )


def is_waiting(member: Member, policy: Policy) -> bool:
    """Return whether a Broker has changes that need a turn, and that turn has not started."""
    has_changes = bool(member.due_defaults) or lacks_image(member, policy)
    return has_changes and _phase(member, policy) is None


def lacks_image(member: Member, policy: Policy) -> bool:
    """Return whether a Broker follows the default image, but still has another one."""
    return _is_outdated(member, policy) and not _fixed_image(member, policy)


def is_in_turn(member: Member, policy: Policy) -> bool:
    """Return whether a Broker's turn has started and has no result yet."""
    return _phase(member, policy) in (Phase.BACKING_UP, Phase.RESTARTING)


def has_failed(member: Member, policy: Policy, now_ms: int) -> bool:
    """Return whether a Broker's turn has failed.

    The status of an absent Broker, such as a paused one, might not be updated. So its turn counts
    as failed once it has timed out, even though its recorded phase is still Restarting.
    """
    if member.is_absent and _is_overdue(member, policy, now_ms):
        return True
    return _phase(member, policy) is Phase.FAILED


def condition(
    member: Member, decision: Decision, state: Progress, policy: Policy, *, is_backing_up: bool
) -> DesiredCondition:
    """Build a Broker's UpToDate condition. It never names another tenant's namespace."""
    phase = _phase(member, policy)
    turn_changes = _describe(member.turn.marks) if member.turn else ""
    if phase is Phase.FAILED:
        message = _failure(member, policy, turn_changes)
        if not state.is_proven and policy.limit != 0:
            message += ", so no other broker is upgraded"
        elif state.is_stopped:
            message += ", and the upgrade has stopped"
        return _outdated(Reason.UPGRADE_FAILED, message)
    if is_backing_up:
        return _outdated(
            Reason.BACKING_UP, "the broker is being backed up before its image changes"
        )
    if phase is Phase.RESTARTING:
        return _outdated(Reason.UPGRADING, f"the broker is restarting with {turn_changes}")
    if _image_for_newer_database(member, policy):
        message = (
            f"the default image {policy.image} is too old for this broker's database, so the broker "
            f"keeps {decision.image}; make a newer image the default, or undo this broker's upgrade"
        )
        return _outdated(Reason.DATABASE_TOO_NEW, message)
    remaining = set() if decision.gets_defaults else set(member.due_defaults)
    if not member.pinned_image and decision.image != policy.image:
        remaining.add(_image_mark(policy.image))
    if remaining and state.is_stopped:
        message = (
            f"the upgrade to {_describe(remaining)} has stopped after a failure elsewhere; "
            "this broker is unchanged"
        )
        return _outdated(Reason.UPGRADE_STOPPED, message)
    if remaining:
        message = f"waiting to upgrade to {_describe(remaining)}, because other brokers go first"
        return _outdated(Reason.AWAITING_TURN, message)
    if member.pinned_image:
        return DesiredCondition(
            Condition.UP_TO_DATE, Status.TRUE, Reason.PINNED, "spec.image selects the image"
        )
    return DesiredCondition(Condition.UP_TO_DATE, Status.TRUE, Reason.CURRENT)


def _failure(member: Member, policy: Policy, changes: str) -> str:
    """Say why a Broker's turn has failed."""
    if _has_left_turn(member, policy) and _image_for_newer_database(member, policy):
        return f"the broker has returned to its previous image, because {policy.image} is too old for its database"
    if member.has_new_volume and not (member.turn and member.turn.defaults):
        # A start on an empty volume does not show that the image can open the old data.
        return f"the broker has not shown that {policy.image} can open its data, because its volume was replaced or restored"
    return f"the broker did not become ready with {changes} during its rollout"


def _describe(marks: Collection[str]) -> str:
    """Name the image and the fields that the marks stand for."""
    values = dict(mark.partition("=")[::2] for mark in sorted(marks))
    names = [values.pop("image")] if "image" in values else []
    if values:
        names.append(f"the new brokerDefaults ({', '.join(values)})")
    return " and ".join(names)


def _outdated(reason: Reason, message: str) -> DesiredCondition:
    """Build an UpToDate condition that is False."""
    return DesiredCondition(Condition.UP_TO_DATE, Status.FALSE, reason, message)


def _image_mark(image: str) -> str:
    return f"image={image}"


def _due(member: Member, policy: Policy) -> frozenset[str]:
    """Return the marks of the changes that a Broker has yet to get."""
    if _wants_default_image(member, policy) and _is_outdated(member, policy):
        return member.due_defaults | {_image_mark(policy.image)}
    return member.due_defaults


def _phase(member: Member, policy: Policy) -> Phase | None:
    """Return the phase of a Broker's turn in this upgrade, if it has had one.

    A turn belongs to an earlier upgrade if one of its changes is no longer wanted, or if the Broker
    needs a change that it does not include.
    """
    turn = member.turn
    if turn is None or not turn.marks:
        return None
    is_wanted = turn.image in ("", policy.image) and policy.defaults.issuperset(turn.defaults)
    return turn.phase if is_wanted and _due(member, policy) <= turn.marks else None


def _fixed_image(member: Member, policy: Policy) -> str:
    """Return the image that a Broker has regardless of turns, or an empty string if it has none."""
    return member.pinned_image or _image_for_newer_database(member, policy)


def _image_for_newer_database(member: Member, policy: Policy) -> str:
    """Return the image for an unpinned Broker if the default image cannot open its database."""
    if member.pinned_image:
        return ""
    if member.fallback_image:
        return member.fallback_image
    is_too_new = _is_outdated(member, policy) and 0 < policy.schema < member.schema
    return member.served_image if is_too_new else ""


def _wants_default_image(member: Member, policy: Policy) -> bool:
    """Return whether a Broker is meant to get the default image, which it can also be pinned to."""
    return _fixed_image(member, policy) in ("", policy.image)


def _has_left_turn(member: Member, policy: Policy) -> bool:
    """Return whether a Broker had a turn for the default image, but is now meant to run another."""
    is_for_image = member.turn is not None and bool(member.turn.image)
    has_turn = is_for_image and _phase(member, policy) is not None
    return has_turn and not _wants_default_image(member, policy)


def _is_outdated(member: Member, policy: Policy) -> bool:
    """Return whether a Broker runs an image other than the default. A new Broker, which has none,
    is not outdated.
    """
    return member.image not in ("", policy.image)


def _failed_before(member: Member) -> bool:
    """Return whether a Broker's turn for an earlier image failed or never finished restarting.

    This does not check the turn's image, so call it only for a Broker that has had no turn for the
    current one.
    """
    return member.turn is not None and member.turn.phase in (Phase.RESTARTING, Phase.FAILED)


def _is_overdue(member: Member, policy: Policy, now_ms: int) -> bool:
    """Return whether a Broker's turn has been in the Restarting phase for the whole timeout."""
    if member.turn is None or _phase(member, policy) is not Phase.RESTARTING:
        return False
    # An unreadable time counts as the Unix epoch, which makes the turn overdue.
    restarting_since_ms = conditions.parse_ms(member.turn.time) or 0
    return now_ms - restarting_since_ms >= policy.timeout_ms


def _start_turn(member: Member, policy: Policy, now_ms: int) -> Turn:
    """Return a new turn with all of a Broker's changes."""
    image = policy.image if _wants_default_image(member, policy) else ""
    defaults = tuple(sorted(member.due_defaults))
    return Turn(image, Phase.BACKING_UP, conditions.rfc3339(now_ms), defaults)


def _enter(turn: Turn, phase: Phase, now_ms: int) -> Turn:
    return msgspec.structs.replace(turn, phase=phase, time=conditions.rfc3339(now_ms))


def _advance_turn(
    member: Member, turn: Turn, policy: Policy, now_ms: int, *, has_succeeded: bool
) -> Turn:
    """Move a started turn to Succeeded, or to Failed if it is overdue, or else leave it as it is.

    `has_succeeded` means that the Broker runs with the changes, which can happen after a failure.
    """
    if has_succeeded and turn.phase is not Phase.SUCCEEDED:
        # A default that the user has overridden in the meantime has not been shown to work.
        tested = tuple(mark for mark in turn.defaults if mark not in member.overridden_defaults)
        return _enter(msgspec.structs.replace(turn, defaults=tested), Phase.SUCCEEDED, now_ms)
    if _is_overdue(member, policy, now_ms):
        return _enter(turn, Phase.FAILED, now_ms)
    return turn


def _turn_after_pinning(
    member: Member, state: Progress, policy: Policy, now_ms: int
) -> Turn | None:
    """Return the turn to keep for a Broker that its user has pinned to an image other than the
    default.

    A success is kept, because it proves the default image. A failure is kept while the others are
    waiting for that proof, so that the next Broker does not get an image that may be bad. None
    drops the turn.
    """
    phase = _phase(member, policy)
    if phase is Phase.SUCCEEDED:
        return member.turn
    is_proof_required = not state.is_proven and policy.limit != 0
    has_tried_image = phase not in (None, Phase.BACKING_UP)
    if not is_proof_required or not has_tried_image:
        return None
    if member.turn is not None and phase is Phase.RESTARTING:
        # The user backed out before the broker became ready, which counts against the image.
        return _enter(member.turn, Phase.FAILED, now_ms)
    return member.turn  # The turn had already failed.
