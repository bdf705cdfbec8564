"""Paces the move of the Brokers to a new default image. The operator's DESIGN.md describes these rules.

Each Broker gets the image in a turn, in which it is backed up and restarted. One Broker goes first.
Once a turn has succeeded, the image is proven, and `Policy.limit` Brokers take their turns at a
time. With a limit of 0, they all go at once, without waiting for that proof.

A Broker is *pinned* if its `spec.image` is set, and *absent* if it cannot restart now, for example
because it is paused. A *bystander* is an absent or unhealthy Broker. Upgrading a bystander would
not show whether the image works, so bystanders get the image without a turn.
"""

from __future__ import annotations

from collections.abc import Collection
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


class Turn(msgspec.Struct, frozen=True):
    """The value of `status.upgrade`. `time` is when the turn entered its phase."""

    image: str
    phase: Phase
    time: str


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


class Policy(msgspec.Struct, frozen=True):
    """The settings of an upgrade. With a `limit` of 0, every Broker is upgraded at once."""

    image: str
    limit: int
    timeout_ms: float


class Progress(msgspec.Struct, frozen=True):
    """The state of the whole upgrade.

    Attributes:
        is_proven: Whether some Broker's turn has succeeded.
        is_stopped: Whether failed turns keep any other from starting.
        next_turns: The namespaces whose turn can start now.
        bystanders: The namespaces that get the image now without a turn, because they could not
            prove it.
        is_proof_awaited: Whether some Broker is waiting for the first success.
    """

    is_proven: bool = False
    is_stopped: bool = False
    next_turns: frozenset[str] = frozenset()
    bystanders: frozenset[str] = frozenset()
    is_proof_awaited: bool = False


class Decision(msgspec.Struct, frozen=True):
    """The image that a Broker should have now, and the turn to record before it gets that image."""

    image: str
    turn: Turn | None = None


def progress(members: Collection[Member], policy: Policy, now_ms: int) -> Progress:
    """Decide which Brokers can start a turn, and which get the image without one.

    There is a limited number of *places*. A turn takes one when it starts, and keeps it until it
    succeeds. The upgrade is stopped if failed turns fill every place and no turn is still running.
    """
    is_proven = any(_phase(member, policy) is Phase.SUCCEEDED for member in members)
    is_proof_required = not is_proven and policy.limit != 0
    places = _count_places(len(members), policy, is_proven=is_proven)
    occupants = [member for member in members if _takes_place(member, policy, is_proven=is_proven)]
    failed = [member for member in occupants if has_failed(member, policy, now_ms)]
    is_stopped = len(failed) >= places and len(failed) == len(occupants)

    waiting = [member for member in members if is_waiting(member, policy)]
    next_turns = _choose_next_turns(waiting, free_places=places - len(occupants))

    can_be_proven = bool(occupants or next_turns)
    bystanders: frozenset[str] = frozenset()
    # Bystanders get the image only once it is proven, unless no proof is required or possible.
    if not is_proof_required or not can_be_proven:
        bystanders = frozenset(
            member.namespace
            for member in waiting
            if member.namespace not in next_turns and not _can_prove_image(member)
        )
    is_proof_awaited = bool(waiting) and is_proof_required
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
    return not member.is_absent and _wants_default_image(member, policy)


def _choose_next_turns(waiting: Collection[Member], free_places: int) -> frozenset[str]:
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
    # current image lacks.
    eligible.sort(key=lambda member: (not member.is_needed, member.namespace))
    remaining_places = max(0, free_places - len(retries))
    chosen = {member.namespace for member in eligible[:remaining_places]}
    return frozenset(retries | chosen)


def _can_prove_image(member: Member) -> bool:
    """Return whether a Broker is healthy and can restart, so that its turn would test the image."""
    return member.is_healthy and not member.is_absent


def decide(
    member: Member, state: Progress, policy: Policy, now_ms: int, *, is_running: bool
) -> Decision:
    """Return the image that one Broker should have now, and the new state of its turn.

    `is_running` is true if every replica runs `member.image` and responds.
    """
    if not _wants_default_image(member, policy):
        return Decision(member.pinned_image, _turn_after_pinning(member, state, policy, now_ms))
    is_outdated = _is_outdated(member, policy)
    if is_outdated and _has_edit_selected_default(member, policy):
        # An edit of spec.image takes effect at once. It counts as a turn, which lets a user choose
        # the first Broker.
        turn = _enter(Phase.BACKING_UP, policy, now_ms) if _can_prove_image(member) else None
        return Decision(policy.image, turn)
    has_turn_started = _phase(member, policy) is not None
    if has_turn_started:
        # A replaced volume, as after a restore, does not show that the image can open existing
        # data, so it cannot give the first success that other Brokers are waiting for.
        would_be_false_proof = member.has_new_volume and state.is_proof_awaited
        has_succeeded = is_running and not is_outdated and not would_be_false_proof
        turn = _advance_turn(member, policy, now_ms, has_succeeded=has_succeeded)
        return Decision(policy.image, turn)
    if not is_outdated or member.namespace in state.bystanders:
        return Decision(policy.image)  # It needs no turn.
    if member.namespace in state.next_turns:
        return Decision(policy.image, _enter(Phase.BACKING_UP, policy, now_ms))
    # The Broker keeps its image and waits. If its turn for an earlier image failed, keep that turn,
    # which lets the Broker skip the line. Drop a successful turn, or the earlier image would count
    # as already proven if it became the default again.
    return Decision(member.image, member.turn if _failed_before(member) else None)


def _has_edit_selected_default(member: Member, policy: Policy) -> bool:
    """Return whether the user has just removed spec.image, or set it to the default image.

    In the second case, the edit counts as new until the Broker's turn starts.
    """
    if not member.pinned_image:
        return member.was_pinned
    return member.pinned_image == policy.image and _phase(member, policy) is None


def after_backup(turn: Turn | None, policy: Policy, now_ms: int) -> Turn | None:
    """Move a turn from BackingUp to Restarting, which starts its time limit. Return any other turn unchanged."""
    if turn is not None and turn.phase is Phase.BACKING_UP:
        return _enter(Phase.RESTARTING, policy, now_ms)
    return turn


def set_aside(member: Member) -> Member:
    """Mark a Broker as unable to restart now. A turn that is still backing up has changed nothing, and is dropped."""
    is_untouched = member.turn is not None and member.turn.phase is Phase.BACKING_UP
    return msgspec.structs.replace(
        member, is_absent=True, turn=None if is_untouched else member.turn
    )


def is_waiting(member: Member, policy: Policy) -> bool:
    """Return whether an unpinned Broker is still on another image, and its turn has not started."""
    return (
        _is_outdated(member, policy) and not member.pinned_image and _phase(member, policy) is None
    )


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
    member: Member, image: str, state: Progress, policy: Policy, *, is_backing_up: bool
) -> DesiredCondition:
    """Build a Broker's UpToDate condition. It never names another tenant's namespace.

    `image` is the one that the Broker is to run now. It is the old image until the Broker's turn
    comes, and then the new one, `policy.image`.
    """
    phase = _phase(member, policy)
    if phase is Phase.FAILED:
        message = f"the broker did not become ready with {policy.image} during its turn"
        if member.has_new_volume:
            # A start on an empty volume does not show that the image can open the old data.
            message = f"the broker has not shown that {policy.image} can open its data, because its volume was replaced"
        if not state.is_proven and policy.limit != 0:
            message += ", so no other broker is upgraded"
        return _outdated(Reason.UPGRADE_FAILED, message)
    if is_backing_up:
        return _outdated(
            Reason.BACKING_UP, "the broker is being backed up before its image changes"
        )
    if phase is Phase.RESTARTING:
        return _outdated(Reason.UPGRADING, f"the broker is restarting with {policy.image}")
    if member.pinned_image:
        return DesiredCondition(
            Condition.UP_TO_DATE, Status.TRUE, Reason.PINNED, "spec.image selects the image"
        )
    if image == policy.image:
        return DesiredCondition(Condition.UP_TO_DATE, Status.TRUE, Reason.CURRENT)
    if state.is_stopped:
        message = f"the upgrade to {policy.image} has stopped after a failure elsewhere; this broker keeps its image"
        return _outdated(Reason.UPGRADE_STOPPED, message)
    return _outdated(
        Reason.AWAITING_TURN, f"the broker keeps its image until its turn to get {policy.image}"
    )


def _outdated(reason: Reason, message: str) -> DesiredCondition:
    """Build an UpToDate condition that is False."""
    return DesiredCondition(Condition.UP_TO_DATE, Status.FALSE, reason, message)


def _phase(member: Member, policy: Policy) -> Phase | None:
    """Return the phase of a Broker's turn in this upgrade, if it has had one."""
    if member.turn is None or member.turn.image != policy.image:
        return None
    return member.turn.phase


def _wants_default_image(member: Member, policy: Policy) -> bool:
    """Return whether a Broker is meant to get the default image: it is not pinned, or is pinned to that very image."""
    return member.pinned_image in ("", policy.image)


def _is_outdated(member: Member, policy: Policy) -> bool:
    """Return whether a Broker runs an image other than the default. A new Broker, which has none, is not outdated."""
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


def _enter(phase: Phase, policy: Policy, now_ms: int) -> Turn:
    """Return a turn for the default image that enters this phase now."""
    return Turn(policy.image, phase, conditions.rfc3339(now_ms))


def _advance_turn(
    member: Member, policy: Policy, now_ms: int, *, has_succeeded: bool
) -> Turn | None:
    """Move a started turn to Succeeded, or to Failed if it is overdue, or else leave it as it is.

    `has_succeeded` means that the Broker runs the default image, which can happen after a failure.
    """
    if has_succeeded and _phase(member, policy) is not Phase.SUCCEEDED:
        return _enter(Phase.SUCCEEDED, policy, now_ms)
    if _is_overdue(member, policy, now_ms):
        return _enter(Phase.FAILED, policy, now_ms)
    return member.turn


def _turn_after_pinning(
    member: Member, state: Progress, policy: Policy, now_ms: int
) -> Turn | None:
    """Return the turn to keep for a Broker that its user has pinned to an image other than the default.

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
    if phase is Phase.RESTARTING:
        # The user backed out before the broker became ready, which counts against the image.
        return _enter(Phase.FAILED, policy, now_ms)
    return member.turn  # The turn had already failed.
