"""Paces the move of the Brokers to a new default image. The operator's DESIGN.md describes these rules.

Each Broker gets the image in a turn, in which it is backed up and restarted. One Broker goes first. Once a turn has
succeeded, the image is proven, and `Policy.limit` Brokers take their turns at a time. A Broker is pinned if its
`spec.image` is set.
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
        is_healthy: Whether it is ready and not stalled, so that a failure would be the image's fault.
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
        bystanders: The namespaces that get the image now without a turn, because they could not prove it.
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
    """Decide which Brokers can start a turn, which get the image without one, and whether failures stop the upgrade."""
    started = [member for member in members if _phase(member, policy) is not None]
    is_proven = any(_phase(member, policy) is Phase.SUCCEEDED for member in started)
    unfinished = [member for member in started if _phase(member, policy) is not Phase.SUCCEEDED]
    if is_proven:
        # An absent Broker, or one that is pinned to another image, frees its place only once the image is proven.
        # Before that, rolling back a failed Broker would pass the bad image on to the next one.
        unfinished = [member for member in unfinished if not member.is_absent and _follows(member, policy)]
    failed = [member for member in unfinished if has_failed(member, policy, now_ms)]

    waiting = [member for member in members if is_waiting(member, policy)]
    # A Broker that failed with an earlier image does not wait for a place, because this image may fix it.
    retries = {member.namespace for member in waiting if _failed_before(member) and not member.is_absent}
    others = [member for member in waiting if member.namespace not in retries]
    line = [member for member in others if member.is_healthy and not member.is_absent]
    line.sort(key=lambda member: (not member.is_needed, member.namespace))
    bystanders = {member.namespace for member in others if member.is_absent or not member.is_healthy}

    # `places` is how many turns may be unfinished at once. A failed turn keeps its place.
    if policy.limit == 0:
        places = len(members) + 1  # There is no limit, so even the failure of every Broker leaves a place.
    elif is_proven:
        places = policy.limit
    else:
        places = 1
    free_places = max(0, places - len(unfinished) - len(retries))
    next_turns = retries | {member.namespace for member in line[:free_places]}
    has_candidate = bool(unfinished or next_turns)
    # Bystanders wait for the image to be proven, unless no Broker could prove it.
    if has_candidate and not is_proven and policy.limit != 0:
        bystanders = set()
    is_stopped = len(failed) >= places and len(failed) == len(unfinished)
    is_proof_awaited = bool(waiting) and not is_proven and policy.limit != 0
    return Progress(is_proven, is_stopped, frozenset(next_turns), frozenset(bystanders), is_proof_awaited)


def decide(member: Member, state: Progress, policy: Policy, now_ms: int, *, is_running: bool) -> Decision:
    """Return the image that one Broker should have now, and the new state of its turn.

    `is_running` is true if every replica runs `member.image` and responds.
    """
    if not _follows(member, policy):
        return Decision(member.pinned_image, _turn_after_pinning(member, state, policy, now_ms))
    is_outdated = _is_outdated(member, policy)
    phase = _phase(member, policy)
    is_unpinned = member.was_pinned and not member.pinned_image
    is_newly_pinned_to_default = bool(member.pinned_image) and phase is None
    if is_outdated and (is_unpinned or is_newly_pinned_to_default):
        # An edit of spec.image takes effect at once. It counts as a turn, which lets a user choose the first Broker.
        can_prove = member.is_healthy and not member.is_absent
        return Decision(policy.image, _enter(Phase.BACKING_UP, policy, now_ms) if can_prove else None)
    if phase is not None:
        # A broker that needed a restore has not shown that the image can open the databases of the others.
        would_mislead = member.has_new_volume and state.is_proof_awaited
        has_succeeded = is_running and not (is_outdated or would_mislead)
        return Decision(policy.image, _continue(member, policy, now_ms, is_running=has_succeeded))
    if not is_outdated or member.namespace in state.bystanders:
        return Decision(policy.image)
    if member.namespace in state.next_turns:
        return Decision(policy.image, _enter(Phase.BACKING_UP, policy, now_ms))
    # The Broker keeps its image and waits. A failed earlier turn is kept, because it entitles the Broker to a retry.
    # A successful one is dropped, or a rollback to its image would count as already proven.
    return Decision(member.image, member.turn if _failed_before(member) else None)


def after_backup(turn: Turn | None, policy: Policy, now_ms: int) -> Turn | None:
    """Move a turn from BackingUp to Restarting, which starts its time limit. Return any other turn unchanged."""
    if turn is not None and turn.phase is Phase.BACKING_UP:
        return _enter(Phase.RESTARTING, policy, now_ms)
    return turn


def set_aside(member: Member) -> Member:
    """Mark a Broker as unable to restart now. A turn that is still backing up has changed nothing, and is dropped."""
    is_untouched = member.turn is not None and member.turn.phase is Phase.BACKING_UP
    return msgspec.structs.replace(member, is_absent=True, turn=None if is_untouched else member.turn)


def is_waiting(member: Member, policy: Policy) -> bool:
    """Return whether an unpinned Broker is still on another image, and its turn has not started."""
    return _is_outdated(member, policy) and not member.pinned_image and _phase(member, policy) is None


def is_in_turn(member: Member, policy: Policy) -> bool:
    """Return whether a Broker's turn has started and has no result yet."""
    return _phase(member, policy) in (Phase.BACKING_UP, Phase.RESTARTING)


def has_failed(member: Member, policy: Policy, now_ms: int) -> bool:
    """Return whether a Broker's turn has failed. An absent Broker may not record that, so its timeout is enough."""
    if member.is_absent and _is_overdue(member, policy, now_ms):
        return True
    return _phase(member, policy) is Phase.FAILED


def condition(member: Member, image: str, state: Progress, policy: Policy, *, is_backing_up: bool) -> DesiredCondition:
    """Build the UpToDate condition of a Broker that is given `image`. It never names another tenant's namespace."""
    phase = _phase(member, policy)
    if phase is Phase.FAILED:
        message = f"the broker did not become ready with {policy.image} during its turn"
        if member.has_new_volume:
            message = f"the broker has not shown that {policy.image} can open its data, because its volume was replaced"
        if not state.is_proven and policy.limit != 0:
            message += ", so no other broker is upgraded"
        return _outdated(Reason.UPGRADE_FAILED, message)
    if is_backing_up:
        return _outdated(Reason.BACKING_UP, "the broker is being backed up before its image changes")
    if phase is Phase.RESTARTING:
        return _outdated(Reason.UPGRADING, f"the broker is restarting with {policy.image}")
    if member.pinned_image:
        return DesiredCondition(Condition.UP_TO_DATE, Status.TRUE, Reason.PINNED, "spec.image selects the image")
    if image == policy.image:
        return DesiredCondition(Condition.UP_TO_DATE, Status.TRUE, Reason.CURRENT)
    if state.is_stopped:
        message = f"the upgrade to {policy.image} has stopped after a failure elsewhere; this broker keeps its image"
        return _outdated(Reason.UPGRADE_STOPPED, message)
    return _outdated(Reason.AWAITING_TURN, f"the broker keeps its image until its turn to get {policy.image}")


def _outdated(reason: Reason, message: str) -> DesiredCondition:
    """Build an UpToDate condition that is False."""
    return DesiredCondition(Condition.UP_TO_DATE, Status.FALSE, reason, message)


def _phase(member: Member, policy: Policy) -> Phase | None:
    """Return the phase of a Broker's turn in this upgrade, if it has had one."""
    if member.turn is None or member.turn.image != policy.image:
        return None
    return member.turn.phase


def _follows(member: Member, policy: Policy) -> bool:
    """Return whether a Broker is meant to get the default image: it is not pinned, or is pinned to that very image."""
    return member.pinned_image in ("", policy.image)


def _is_outdated(member: Member, policy: Policy) -> bool:
    """Return whether a Broker runs an image other than the default. A new Broker, which has none, is not outdated."""
    return member.image not in ("", policy.image)


def _failed_before(member: Member) -> bool:
    """Return whether a Broker's recorded turn failed or never finished restarting.

    The Broker must have no turn in this upgrade, so that the recorded one was for an earlier image.
    """
    return member.turn is not None and member.turn.phase in (Phase.RESTARTING, Phase.FAILED)


def _is_overdue(member: Member, policy: Policy, now_ms: int) -> bool:
    """Return whether a Broker's turn has been in the Restarting phase for the whole timeout."""
    if member.turn is None or _phase(member, policy) is not Phase.RESTARTING:
        return False
    return now_ms - (conditions.parse_ms(member.turn.time) or 0) >= policy.timeout_ms


def _enter(phase: Phase, policy: Policy, now_ms: int) -> Turn:
    """Return a turn for the default image that enters this phase now."""
    return Turn(policy.image, phase, conditions.rfc3339(now_ms))


def _continue(member: Member, policy: Policy, now_ms: int, *, is_running: bool) -> Turn | None:
    """Advance a started turn. It succeeds if the broker runs the image, even after a failure, and fails if overdue."""
    if is_running and _phase(member, policy) is not Phase.SUCCEEDED:
        return _enter(Phase.SUCCEEDED, policy, now_ms)
    if _is_overdue(member, policy, now_ms):
        return _enter(Phase.FAILED, policy, now_ms)
    return member.turn


def _turn_after_pinning(member: Member, state: Progress, policy: Policy, now_ms: int) -> Turn | None:
    """Return the turn to keep for a Broker that its user has pinned to an image other than the default.

    A success is kept, because it proves the image. A failure is kept only while it holds back the other Brokers.
    """
    phase = _phase(member, policy)
    if phase is Phase.SUCCEEDED:
        return member.turn
    if state.is_proven or policy.limit == 0 or phase in (None, Phase.BACKING_UP):
        return None
    if phase is Phase.RESTARTING:
        # The user backed out before the broker became ready, which counts against the image.
        return _enter(Phase.FAILED, policy, now_ms)
    return member.turn
