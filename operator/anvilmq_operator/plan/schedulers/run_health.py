"""Reports the results of a JobScheduler's runs. They never affect Ready, so a failed job cannot
block a deployment.
"""

from typing import Any, Final

from anvilmq_monitoring.health import OLD_QUEUE_ADVICE
from anvilmq_operator import conditions
from anvilmq_operator.conditions import DesiredCondition
from anvilmq_operator.plan import blockers, view
from anvilmq_operator.plan.diagnoses import Diagnosis
from anvilmq_operator.reasons import Condition, Reason, Status
from anvilmq_proto.v1 import types_pb2

_MAX_PROBLEM: Final = 240
_PROBLEM_TAIL: Final = 60
"""A shortened message keeps this many of its last characters, which name the job."""
_RESULTS: Final = {
    types_pb2.JOB_STATE_COMPLETED: "Succeeded",
    types_pb2.JOB_STATE_FAILED: "Failed",
    types_pb2.JOB_STATE_CANCELLED: "Cancelled",
}


def last_run(run: types_pb2.LastRun) -> dict[str, str] | None:
    """Return a template's `lastRun`. It is not a condition, because a failed run does not make the
    template unhealthy.
    """
    result = _RESULTS.get(run.state)
    return (
        {"result": result, "completionTime": conditions.rfc3339(run.finished_at_ms)}
        if result
        else None
    )


def status_fields(health: types_pb2.RunHealth | None) -> dict[str, Any]:
    """Return the status fields for the results of a scheduler's runs. Unset fields are None."""
    is_reported = health is not None
    if health is None:
        health = types_pb2.RunHealth()
    return {
        "lastResult": _RESULTS.get(health.last_result),
        "lastSuccessfulTime": optional_time(health.last_success_at_ms),
        "consecutiveFailures": health.consecutive_failures if is_reported else None,
        "overdueTime": optional_time(health.overdue_at_ms),
        "active": health.active_runs if health.HasField("active_runs") else None,
    }


def optional_time(at_ms: int) -> str | None:
    """Format a time from the broker, which sends 0 for an unset one."""
    return conditions.rfc3339(at_ms) if at_ms else None


def with_problem(status: dict[str, Any]) -> dict[str, Any]:
    """Return a scheduler's status with the `problem` field that its conditions imply."""
    ready, health = (
        conditions.find(status, kind) for kind in (Condition.READY, Condition.RUNS_HEALTHY)
    )
    is_healthy = health.get("reason") in (Reason.RUN_SUCCEEDED, Reason.NO_RESULT)
    messages = [ready.get("message", ""), "" if is_healthy else health.get("message", "")]
    if ready.get("status") == Status.TRUE and health.get("reason") == Reason.BROKER_NOT_READY:
        messages.reverse()  # Both name the outage, and this one can have its remedy.
    problem = " ".join((messages[0] or messages[1]).split())
    if len(problem) > _MAX_PROBLEM:
        problem = f"{problem[: _MAX_PROBLEM - _PROBLEM_TAIL - 1]}…{problem[-_PROBLEM_TAIL:]}"
    others = {name: value for name, value in status.items() if name != "problem"}
    return others | ({"problem": problem} if problem else {})


def outage(lost_node: str, *, is_shown: bool) -> DesiredCondition | None:
    """Build RunsHealthy for a broker that is down. A lost node is always shown, because it needs an
    administrator.
    """
    if not (lost_node or is_shown):
        return None
    message = (
        view.lost_node_remedy(lost_node)
        if lost_node
        else "no run can start while the Broker is not ready"
    )
    return DesiredCondition(
        Condition.RUNS_HEALTHY, Status.UNKNOWN, Reason.BROKER_NOT_READY, message
    )


def overdue(at_ms: int, *, is_overdue: bool) -> DesiredCondition:
    """Build the Overdue condition."""
    if not is_overdue:
        return DesiredCondition(Condition.OVERDUE, Status.FALSE, Reason.ON_TIME)
    message = f"a run should have succeeded by {conditions.rfc3339(at_ms)}"
    return DesiredCondition(Condition.OVERDUE, Status.TRUE, Reason.OVERDUE, message)


def condition(
    health: types_pb2.RunHealth,
    blocker: Diagnosis | None,
    hazard: Diagnosis | None = None,
    slot_wait: str = "",
    *,
    is_flow: bool = False,
) -> DesiredCondition:
    """Build the RunsHealthy condition. A `hazard` threatens the next run, and is shown unless a run
    is in trouble.
    """
    detail = f": {health.last_message}" if health.last_message else ""
    input_wait = f"a tick is waiting for {health.awaited_input}" if health.awaited_input else ""
    also_waiting = "".join(f"; {wait}" for wait in (slot_wait, input_wait) if wait)
    if health.blocked.reason:
        blocker = blockers.reported(health.blocked)
    elif health.unserved_queue:
        blocker = blocker or blockers.no_worker(health.unserved_queue)
    if blocker is not None:
        needs_advice = is_flow and blocker.reason == Reason.NO_WORKER
        message = f"{blocker.message}. {OLD_QUEUE_ADVICE}" if needs_advice else blocker.message
        outcome = Status.FALSE, blocker.reason, message
    elif health.last_result == types_pb2.JOB_STATE_FAILED:
        outcome = Status.FALSE, Reason.RUN_FAILED, f"the last run failed{detail}{also_waiting}"
    elif health.overdue:
        outcome = (
            Status.FALSE,
            Reason.OVERDUE,
            overdue(health.overdue_at_ms, is_overdue=True).message + also_waiting,
        )
    elif hazard is not None:
        outcome = Status.FALSE, hazard.reason, hazard.message + also_waiting
    elif slot_wait:
        outcome = Status.FALSE, Reason.AWAITING_SLOT, also_waiting.removeprefix("; ")
    elif input_wait:
        outcome = Status.FALSE, Reason.AWAITING_INPUT, input_wait
    elif health.last_result == types_pb2.JOB_STATE_CANCELLED:
        outcome = Status.FALSE, Reason.RUN_CANCELLED, f"the last run was cancelled{detail}"
    elif health.last_result == types_pb2.JOB_STATE_COMPLETED:
        outcome = Status.TRUE, Reason.RUN_SUCCEEDED, "the last run succeeded"
    else:
        outcome = Status.UNKNOWN, Reason.NO_RESULT, "no run has finished yet"
    return DesiredCondition(Condition.RUNS_HEALTHY, *outcome)
