"""Status conditions, their reasons, and the mapping from broker errors."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from anvilmq import errors
from anvilmq_operator import conditions
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import diagnoses
from anvilmq_operator.reasons import STALLED, TABLE, Condition, Reason, Status

PAGE = Path(__file__).parents[3] / "docs" / "reference" / "conditions.md"
NOW = 1_800_000_000_000


def test_transition_time_changes_only_with_the_status() -> None:
    first = conditions.merge(
        [], [DesiredCondition(Condition.READY, Status.FALSE, Reason.BROKER_MISSING)], 1, NOW
    )
    second = conditions.merge(
        first,
        [DesiredCondition(Condition.READY, Status.FALSE, Reason.BROKER_NOT_READY)],
        2,
        NOW + 5_000,
    )
    third = conditions.merge(
        second, [DesiredCondition(Condition.READY, Status.TRUE, Reason.APPLIED)], 2, NOW + 9_000
    )
    assert [item[0]["lastTransitionTime"] for item in (first, second, third)] == [
        "2027-01-15T08:00:00Z",
        "2027-01-15T08:00:00Z",
        "2027-01-15T08:00:09Z",
    ]
    assert second[0]["observedGeneration"] == 2


@pytest.fixture
def in_tokyo(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Set the process time zone to Asia/Tokyo."""
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "Asia/Tokyo")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.usefixtures("in_tokyo")
def test_timestamps_ignore_the_local_time_zone() -> None:
    assert time.localtime(NOW / 1_000).tm_hour == 17, "the test time zone was not applied"
    assert conditions.rfc3339(NOW) == "2027-01-15T08:00:00Z"
    for text in ("2027-01-15T08:00:00Z", "2027-01-15T08:00:00", "2027-01-15T10:00:00+02:00"):
        assert conditions.parse_ms(text) == NOW


def test_long_message_is_truncated() -> None:
    (actual,) = conditions.merge(
        [],
        [DesiredCondition(Condition.READY, Status.FALSE, Reason.INVALID_SPEC, "x" * 5_000)],
        1,
        NOW,
    )
    assert len(actual["message"]) == conditions.MAX_MESSAGE


def test_stalled_and_reconciling_are_never_both_true() -> None:
    for desired in (
        conditions.stalled(Condition.READY, Reason.INVALID_SPEC, "m"),
        conditions.waiting(DesiredCondition(Condition.READY, Status.FALSE, Reason.BROKER_MISSING)),
        conditions.settled(DesiredCondition(Condition.READY, Status.TRUE, Reason.APPLIED)),
    ):
        yes = {item.type for item in desired if item.status is Status.TRUE}
        assert not {Condition.STALLED, Condition.RECONCILING} <= yes


def test_every_reason_is_allowed_for_some_condition() -> None:
    placed = set().union(*(reasons for kind in TABLE.values() for reasons in kind.values()))
    assert placed == set(Reason)


def test_every_reason_is_documented_once() -> None:
    rows = re.findall(r"^\| `(\w+)` \|", PAGE.read_text(), re.MULTILINE)
    assert set(rows) == {str(reason) for reason in Reason}
    assert len(rows) == len(set(rows))


@pytest.mark.parametrize("kind", TABLE)
def test_stalled_reasons_are_also_allowed_for_ready(kind: str) -> None:
    if kind != "FlowRun":
        assert TABLE[kind][Condition.READY, Status.FALSE] >= STALLED


@pytest.mark.parametrize(
    ("error", "reason"),
    [
        (errors.ScheduleInvalid(), Reason.INVALID_SCHEDULE),
        (errors.TimeZoneUnknown(), Reason.UNKNOWN_TIME_ZONE),
        (errors.InvalidArgument(), Reason.INVALID_SPEC),
        (errors.PayloadTooLarge(), Reason.PAYLOAD_TOO_LARGE),
        (errors.from_code(9, "", reason="FLOW_TOO_DEEP"), Reason.FLOW_TOO_DEEP),
        (errors.from_code(9, "", reason="FLOW_TOO_LARGE"), Reason.FLOW_TOO_LARGE),
        (errors.from_code(9, "", reason="TEMPLATE_IN_USE"), Reason.TEMPLATE_IN_USE),
        (errors.from_code(6, "", reason="NAME_CONFLICT"), Reason.NAME_CONFLICT),
        (errors.from_code(5, "", reason="TEMPLATE_NOT_FOUND"), Reason.TEMPLATE_NOT_READY),
        (errors.Unavailable(), Reason.BROKER_NOT_READY),
        (errors.DeadlineExceeded(), Reason.BROKER_NOT_READY),
        (errors.StorageFull(), Reason.BROKER_NOT_READY),
        (errors.Overloaded(), Reason.BROKER_NOT_READY),
        (errors.Unauthenticated(), Reason.BROKER_DENIED),
        (errors.PermissionDenied(), Reason.BROKER_DENIED),
        (errors.Unimplemented(), Reason.BROKER_TOO_OLD),
        (errors.Closed(), Reason.BROKER_NOT_READY),
    ],
)
def test_broker_error_maps_to_a_reason(error: errors.AnvilError, reason: Reason) -> None:
    diagnosis = diagnoses.from_error(error)
    assert diagnosis.reason is reason
    assert diagnosis.needs_user_action == (reason in STALLED)


def test_message_includes_the_field_path() -> None:
    error = errors.InvalidArgument(
        "must be 1 to 1000", fields={"scheduler.spec.max_catch_up_runs": "x"}
    )
    assert (
        diagnoses.from_error(error).message == "scheduler.spec.max_catch_up_runs: must be 1 to 1000"
    )


def test_stored_problem_maps_to_a_reason() -> None:
    assert diagnoses.from_problem("", "") is None
    result = diagnoses.from_problem("TIME_ZONE_UNKNOWN", "")
    assert result is not None
    assert result.reason is Reason.UNKNOWN_TIME_ZONE
