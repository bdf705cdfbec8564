"""The history checker accepts valid histories and reports each kind of violation."""

import dataclasses
import math

import pytest

from tests.support.history import Add, AddOutcome, Edge, End, Final, History, Start

ACKNOWLEDGED = AddOutcome.ACKNOWLEDGED


def ran(
    history: History,
    payload: str,
    began_s: float,
    ended_s: float,
    starts: int = 1,
    completed: bool = True,
) -> None:
    """Record one run of the job with this payload."""
    history.starts.append(Start(payload, f"id-{payload}", starts, 1, began_s))
    history.ends.append(End(payload, f"id-{payload}", starts, completed, ended_s))


def ended(history: History, payload: str, state: str = "completed", stalled_count: int = 0) -> None:
    """Record the job's final state."""
    history.finals.append(Final(payload, f"id-{payload}", state, 1, 3, stalled_count))


def flow(
    on_failure: str = "ignore", child: str = "completed", parent: str = "completed"
) -> History:
    """Create a history for a parent with children `a` and `b`, with final states but no runs."""
    history = History()
    for payload, ends in (("p", parent), ("a", child), ("b", "completed")):
        history.adds.append(Add(payload, ACKNOWLEDGED, unit="flow", ends=ends))
        ended(history, payload, ends)
    history.edges += [Edge("p", "a", on_failure=on_failure), Edge("p", "b")]
    return history


def single(outcome: AddOutcome = ACKNOWLEDGED) -> History:
    """Create a history for one job that ran and completed."""
    history = History([Add("p", outcome)])
    ran(history, "p", 1, 2)
    ended(history, "p")
    return history


def broken(history: History) -> list[str]:
    """Return the names of the violated rules."""
    return [violation.partition(":")[0] for violation in history.violations()]


def test_a_job_that_ran_once_breaks_no_rule() -> None:
    assert broken(single()) == []


def test_job_with_an_unknown_add_outcome_may_exist_or_not() -> None:
    assert broken(single(AddOutcome.UNKNOWN)) == []
    assert broken(History([Add("p", AddOutcome.UNKNOWN)])) == []


def test_missing_acknowledged_job_is_reported_as_lost() -> None:
    assert broken(History([Add("p", ACKNOWLEDGED)])) == ["lost"]


def test_partially_stored_flow_is_reported_as_lost() -> None:
    history = History(
        [Add("p", AddOutcome.UNKNOWN, unit="flow"), Add("a", AddOutcome.UNKNOWN, unit="flow")]
    )
    assert broken(history) == []
    ended(history, "p")
    assert broken(history) == ["lost"]


@pytest.mark.parametrize("adds", [[], [Add("p", AddOutcome.REJECTED)]])
def test_job_that_was_never_added_or_was_rejected_is_reported(adds: list[Add]) -> None:
    history = single()
    history.adds = adds
    assert broken(history) == ["unexpected"]


def test_duplicate_is_detected_without_job_ids_in_the_responses() -> None:
    history = single()
    history.finals.append(dataclasses.replace(history.finals[0], job_id="another"))
    assert broken(history) == ["duplicated"]


def test_attempt_delivered_to_two_handlers_is_reported() -> None:
    history = single()
    history.starts *= 2
    assert broken(history) == ["token"]


def test_second_completion_is_reported_unless_the_lease_was_lost() -> None:
    history = single()
    ran(history, "p", 3, 4, starts=2)
    assert broken(history) == ["completion"]
    history.finals = []
    ended(history, "p", stalled_count=1)
    assert broken(history) == []


def test_wrong_final_state_is_reported() -> None:
    history = single()
    history.finals = []
    ended(history, "p", "failed")
    assert broken(history) == ["end"]


def test_too_many_attempts_are_reported() -> None:
    history = single()
    history.finals = [dataclasses.replace(history.finals[0], attempt=4)]
    assert broken(history) == ["attempts"]


@pytest.mark.parametrize(("parent_s", "rules"), [(5.0, []), (3.5, ["parent"]), (2.0, ["parent"])])
def test_parent_must_start_after_all_children_finish(parent_s: float, rules: list[str]) -> None:
    history = flow()
    ran(history, "a", 1, 1.5)
    ran(history, "b", 3, 4)
    ran(history, "p", parent_s, 6)
    assert broken(history) == rules


def test_failed_attempt_does_not_count_as_the_child_finishing() -> None:
    history = flow()
    ran(history, "a", 1, 2)
    ran(history, "b", 1, 2, completed=False)
    ran(history, "b", 4, 5, starts=2)
    ran(history, "p", 3, 6)
    assert broken(history) == ["parent"]


def test_parent_that_starts_without_its_child_running_is_reported() -> None:
    history = flow()
    ran(history, "a", 1, 2)
    ran(history, "p", 3, 4)
    assert broken(history) == ["parent"]


@pytest.mark.parametrize(("parent_s", "rules"), [(2.5, []), (1.5, ["parent"])])
def test_continue_parent_policy_releases_the_parent_on_failure(
    parent_s: float, rules: list[str]
) -> None:
    history = flow("continue_parent", child="failed")
    ran(history, "a", 1, 2, completed=False)
    ran(history, "b", 1, 8)
    ran(history, "p", parent_s, 6)
    assert set(broken(history)) == set(rules)


def test_fail_parent_policy_forbids_starting_the_parent() -> None:
    history = flow("fail_parent", child="failed", parent="failed")
    ran(history, "a", 1, 2, completed=False)
    ran(history, "b", 1, 2)
    assert broken(history) == []
    ran(history, "p", 3, 4, completed=False)
    assert broken(history) == ["parent"]


@pytest.mark.parametrize(("top_s", "rules"), [(2.5, []), (1.5, ["parent"])])
def test_failed_parent_finishes_at_the_same_time_as_its_child(
    top_s: float, rules: list[str]
) -> None:
    history = flow("fail_parent", child="failed", parent="failed")
    history.adds.append(Add("top", ACKNOWLEDGED))
    history.edges.append(Edge("top", "p"))
    ran(history, "a", 1, 2, completed=False)
    ran(history, "b", 1, 3)
    ran(history, "top", top_s, 4)
    ended(history, "top")
    assert broken(history) == rules


@pytest.mark.parametrize(("since_s", "rules"), [(2.0, ["parent"]), (4.0, []), (math.inf, [])])
def test_merged_child_blocks_the_parent_once_accepted(since_s: float, rules: list[str]) -> None:
    history = single()
    history.adds.append(Add("late", ACKNOWLEDGED))
    history.edges.append(Edge("p", "late", since_s))
    history.starts, history.ends = [], []
    ran(history, "p", 3, 3.5)
    ran(history, "late", 5, 6)
    ended(history, "late")
    assert broken(history) == rules


def test_merged_child_with_an_unknown_outcome_blocks_the_parent_once_it_starts() -> None:
    history = single()
    history.adds.append(Add("late", AddOutcome.UNKNOWN))
    history.edges.append(Edge("p", "late", math.inf))
    ran(history, "late", 0.5, 2)
    ended(history, "late")
    assert broken(history) == ["parent"]


@pytest.mark.parametrize(("ended_s", "expected"), [(2, ["timeout"]), (9, [])])
@pytest.mark.parametrize("runs_again", [False, True])
def test_discarding_a_result_that_was_in_time_is_reported(ended_s, expected, runs_again) -> None:
    history = History([Add("p", ACKNOWLEDGED)])
    ran(history, "p", 1, ended_s)
    if runs_again:
        ran(history, "p", 10, 11, starts=2)
    history.finals.append(
        Final("p", "id-p", "completed", 1, 3, 1, timeout_s=5, timeouts=int(not runs_again))
    )
    assert broken(history) == expected
