"""Finds the flow that a FlowRun has started."""

from anvilmq_cli import exits
from anvilmq_cli.plugin.kubectl import Kubectl, find_condition


def find_flow(kubectl: Kubectl, text: str) -> str:
    """Return the flow ID of a FlowRun, given as NAME or flowrun/NAME. Raises CommandExit if there
    is none.
    """
    name = text.partition("/")[2] if text.startswith("flowrun") and "/" in text else text
    if not (run := kubectl.get(f"flowruns.anvilmq.io/{name}", optional=True)):
        problem = f"{text!r} is neither a flow ID nor a FlowRun that you can read; see `kubectl get flowruns`"
        raise exits.CommandExit(exits.NOT_FOUND, f"error: {problem}")
    status = run.get("status", {})
    if "flowId" not in status:
        message = find_condition(run, "Succeeded").get("message")
        cause = message or "the operator has not seen it yet"
        raise exits.CommandExit(
            exits.CONFLICT, f"error: FlowRun {name!r} has not started a flow: {cause}"
        )
    return str(status["flowId"])
