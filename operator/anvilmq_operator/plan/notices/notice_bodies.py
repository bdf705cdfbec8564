"""Words the operator's notices, which report resources and then the broker's other problems.

Its text has only names from manifests, reasons, IDs and dates, so a job or a sender cannot add a
mention or a link.
"""

import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from anvilmq_monitoring.notices import bodies
from anvilmq_monitoring.notices.bodies import MAX_LISTED, MAX_TEXT, TEST, Format, Item
from anvilmq_monitoring.notices.ledger import Report
from anvilmq_monitoring.problems.model import harmless_prose
from anvilmq_operations.descriptions import flow_steps
from anvilmq_operator import commands, conditions, model
from anvilmq_operator.plan.notices.notices import Change, Topic
from anvilmq_operator.reasons import Reason
from anvilmq_proto.v1 import flow_service_pb2, types_pb2

_MAX_STEP: Final = 200
_RECOVERY_RANK: Final = 2
_BROKER_PREDICATES: Final = {
    Topic.UPGRADE: "has failed its upgrade",
    Topic.DATA: "may have lost its data",
    Topic.HOLD: "has been restored, and starts no jobs until it is resumed",
    Topic.BACKUP: "cannot make backups",
    Topic.UPGRADE_BACKUP: "has been given a new image although its backup failed",
    Topic.CERTIFICATE: "has a certificate that must be renewed before it expires",
}
_ENDED_BROKER_PREDICATES: Final = {
    Topic.UPGRADE: "failed its upgrade",
    Topic.DATA: "reported that its data was lost or at risk",
    Topic.HOLD: "was on hold after a restore",
    Topic.BACKUP: "could not make backups",
    Topic.CERTIFICATE: "had a certificate that was about to expire",
}
_UNHEALTHY_STATES: Final = {model.BROKER: "not ready", model.FLOW_RUN: "stuck"}


class RunDetails(msgspec.Struct, frozen=True):
    """The broker's details of a change's run. `date` is set only if a scheduler started it."""

    is_flow: bool = True
    step: str = ""
    date: str = ""
    files_expire_at: str = ""


class Notice(msgspec.Struct, frozen=True):
    """The contents of one request.

    Attributes:
        changes: Every change, in the order that `by_priority` gives.
        runs: The runs of the listed changes by ID, as far as the broker could describe them.
        reports: The changes in the broker's list of problems.
        dashboard_url: The address of the dashboard, in which `{namespace}` is replaced.
    """

    namespace: str
    changes: Sequence[Change]
    runs: Mapping[str, RunDetails]
    reports: Sequence[Report] = ()
    cluster: str = ""
    dashboard_url: str = ""
    with_errors: bool = False


def by_priority(changes: Iterable[Change]) -> list[Change]:
    """Order changes: the Broker's first, then other resources' problems, then recoveries.

    Within each rank, the kinds of resource alternate, so that one kind cannot fill a notice that is
    cut short.
    """
    groups: defaultdict[int, defaultdict[str, list[Change]]] = defaultdict(
        lambda: defaultdict(list)
    )
    for change in sorted(changes, key=lambda change: change.subject.key):
        groups[_rank(change)][change.subject.key.kind].append(change)
    ordered: list[Change] = []
    for _, by_kind in sorted(groups.items()):
        for turn in itertools.zip_longest(*by_kind.values()):
            ordered += [change for change in turn if change is not None]
    return ordered


def _rank(change: Change) -> int:
    """Return a sort key: 0 for any change of the Broker, 1 for another resource's problem, and 2
    for a recovery.
    """
    if change.subject.key.kind == model.BROKER:
        return 0
    return 1 if change.is_problem else _RECOVERY_RANK


def describe_flow(flow: flow_service_pb2.GetFlowResponse, files_expire_ms: int = 0) -> RunDetails:
    """Describe a run that is a flow: the dotted path of its failed step, when its files expire
    and, if a scheduler started it, its date.
    """
    date = flow.run_time.date if flow.root.job.scheduler else ""
    return RunDetails(
        step=".".join(_failed_path(flow.root))[:_MAX_STEP],
        date=date,
        files_expire_at=conditions.rfc3339(files_expire_ms) if files_expire_ms else "",
    )


def describe_job(job: types_pb2.Job) -> RunDetails:
    """Describe a scheduler's run that is a single job. A job has no time zone, so this gives its
    time in UTC.
    """
    return RunDetails(
        is_flow=False, date=conditions.rfc3339(job.tick_at_ms) if job.tick_at_ms else ""
    )


def _failed_path(node: flow_service_pb2.FlowTree) -> list[str]:
    """Return the names that lead from a node to the step that failed it, outermost first.

    Only loops and graphs of steps are searched, because a manifest defines their children. An
    ordinary job's handler can give its children any name, which is not safe to put in a notice.
    """
    is_loop = node.step.kind == flow_service_pb2.STEP_KIND_FOR_EACH
    if not (is_loop or flow_steps.is_graph(node)):
        return []
    failed = [child for child in node.children if child.job.state == types_pb2.JOB_STATE_FAILED]
    if is_loop:
        # An item's key is its position. Any other key is not from a manifest, and is left out.
        failed = [child for child in failed if child.job.node_key.isdecimal()]
    else:
        # A child without a kind is not a declared step, and an optional step does not fail its
        # graph.
        failed = [child for child in failed if child.step.kind and not child.step.optional]
    if not failed:
        return []
    # Take the earliest failure, but a clean-up step only if no other step has failed.
    first = min(failed, key=lambda child: (child.step.cleanup, child.job.finished_at_ms))
    return [first.job.node_key, *_failed_path(first)]


def body(notice: Notice, format: Format) -> dict[str, Any]:
    """Build the JSON body of a request."""
    namespace = notice.namespace
    problems = [change for change in notice.changes if _rank(change) < _RECOVERY_RANK]
    recoveries = notice.changes[len(problems) :]
    items = itertools.chain(
        (_item(notice, change, format) for change in problems),
        (_report_item(notice, report) for report in notice.reports),
        (_item(notice, change, format) for change in recoveries),
    )
    fields = {"namespace": namespace}
    cluster = ""
    if notice.cluster:
        fields["cluster"] = notice.cluster
        cluster = f" of cluster `{notice.cluster}`"
    command = "`kubectl get jobschedulers,flowruns,flowtemplates`"
    if notice.reports:
        command = "`anvilmq doctor`"

    def closing_line(count: int) -> str:
        return commands.with_namespace(bodies.more_changes(count, command), namespace)

    return bodies.build(
        format,
        f"AnvilMQ in namespace `{namespace}`{cluster}:",
        list(itertools.islice(items, MAX_LISTED)),
        total=len(notice.changes) + len(notice.reports),
        closing_line=closing_line,
        fields=fields,
    )


def _item(notice: Notice, change: Change, format: Format) -> Item:
    line = commands.with_namespace(_line(notice, change, format), notice.namespace, MAX_TEXT)
    return Item(line, _entry(notice, change))


def _report_item(notice: Notice, report: Report) -> Item:
    """Describe a change in the broker's list, with commands that work in its namespace."""
    broker_name = model.broker_key(notice.namespace).name
    line, entry = bodies.item_of(report, broker_name, with_errors=notice.with_errors)
    for field in entry.keys() & {"remedy", "error"}:
        entry[field] = commands.with_namespace(entry[field], notice.namespace)
    return Item(commands.with_namespace(line, notice.namespace, MAX_TEXT), entry)


def _line(notice: Notice, change: Change, format: Format) -> str:
    """Describe one change. A problem ends with a link to its run, or a command that shows it."""
    if change.reason == TEST:
        return bodies.TEST_LINE
    key = change.subject.key
    if not change.is_problem:
        return f"{key.kind} `{key.name}` has recovered."
    if change.has_ended:
        predicate = _ended_predicate(change)
        return f"{key.kind} `{key.name}` {predicate} ({change.reason}). This problem has ended."
    sentences = [f"{key.kind} `{key.name}` {_predicate(change)} ({change.reason})."]
    if change.topic is Topic.UPGRADE:
        # The operator wrote this message. It names the change, and says if the upgrade has stopped.
        sentences.append(f"{change.message[:1].upper()}{change.message[1:]}.")
    if change.reason == Reason.OVERDUE and change.subject.awaited_input:
        sentences.append(f"It waits for {harmless_prose(change.subject.awaited_input)}.")
    if change.run_id:
        sentences.append(_run_sentence(change, notice.runs.get(change.run_id, RunDetails())))
    url = _url(notice, change)
    if not url:
        sentences.append(f"Run {_command(notice, change)}.")
    elif format is Format.TEAMS:
        sentences.append(f"[Open the run]({url})")
    else:
        sentences.append(url)
    return " ".join(sentences)


def _predicate(change: Change) -> str:
    """Return the words that follow the resource's name in the sentence about its problem."""
    kind = change.subject.key.kind
    if change.reason == Reason.VOLUME_DELETING:
        return "will lose its data when it next restarts"
    if change.topic in _BROKER_PREDICATES:
        return _BROKER_PREDICATES[change.topic]
    if change.topic is Topic.REPAIR:
        return "has a repair that stopped before every tick was done"
    if change.topic is Topic.FAILED_RUNS:
        if kind == model.FLOW_RUN:
            return "has failed"
        return f"has {change.count} new failed runs" if change.count > 1 else "has a failed run"
    state = _UNHEALTHY_STATES.get(kind, "unhealthy")
    return f"is still {state}" if change.is_repeat else f"is {state}"


def _ended_predicate(change: Change) -> str:
    """Like `_predicate`, for a problem that has ended."""
    if change.topic in _ENDED_BROKER_PREDICATES:
        return _ENDED_BROKER_PREDICATES[change.topic]
    return f"was {_UNHEALTHY_STATES.get(change.subject.key.kind, 'unhealthy')}"


def _run_sentence(change: Change, run: RunDetails) -> str:
    """Return the sentence that says that the change's run has failed, and at which step, or else
    that it is stuck.
    """
    date = f" for {run.date}" if run.date else ""
    if not _has_failed(change):
        return f"The run `{change.run_id}`{date} cannot progress."
    step = f" at step `{run.step}`" if run.step else ""
    expiry = f" Its files expire at {run.files_expire_at}." if run.files_expire_at else ""
    return f"The run `{change.run_id}`{date} failed{step}.{expiry}"


def _has_failed(change: Change) -> bool:
    """Return whether a change reports a failed run, rather than some other problem."""
    return change.topic is Topic.FAILED_RUNS or change.reason == Reason.RUN_FAILED


def _command(notice: Notice, change: Change) -> str:
    """Return the command that shows a change's problem.

    `describe` needs no plugin, so it is preferred as long as the resource's status shows the
    problem.
    """
    subject = change.subject
    kind = subject.key.kind
    if kind == model.BROKER:
        return f"`kubectl describe brokers.anvilmq.io {subject.key.name}`"
    if change.topic is Topic.REPAIR:
        return f"`anvilmq schedule get {subject.key.name}`"
    if kind == model.FLOW_RUN:
        # A FlowRun with a TTL may be gone when the notice is read.
        is_in_status = not subject.reading.is_temporary
    else:
        is_in_status = any(problem.reason == change.reason for problem in subject.reading.problems)
    if is_in_status or not change.run_id:
        return f"`kubectl describe {kind.lower()} {subject.key.name}`"
    # A run that the broker could not describe is assumed to be a flow.
    noun = "flow" if notice.runs.get(change.run_id, RunDetails()).is_flow else "job"
    return f"`anvilmq {noun} get {change.run_id}`"


def _url(notice: Notice, change: Change) -> str:
    """Return the dashboard's link to a change's run, or "" without a dashboard or a run."""
    if not (notice.dashboard_url and change.run_id):
        return ""
    base = notice.dashboard_url.replace("{namespace}", notice.namespace).rstrip("/")
    # If the broker could not describe the run, guess its type. A scheduler's run may be a job or a
    # flow, so it gets the job page, which can show either. Any other run is a flow.
    guess = RunDetails(is_flow=change.subject.key.kind != model.JOB_SCHEDULER)
    run = notice.runs.get(change.run_id, guess)
    return f"{base}/{'flows' if run.is_flow else 'jobs'}/{change.run_id}"


def _entry(notice: Notice, change: Change) -> dict[str, Any]:
    """Build the JSON object for one change, without empty, zero or false optional fields."""
    key = change.subject.key
    entry: dict[str, Any] = {
        "kind": key.kind,
        "name": key.name,
        "reason": change.reason,
        "isProblem": change.is_problem,
        "time": conditions.rfc3339(change.at_ms),
    }
    run = notice.runs.get(change.run_id, RunDetails())
    # A FlowRun is a single run, so it has no count of failed runs.
    is_counted = change.topic is Topic.FAILED_RUNS and key.kind != model.FLOW_RUN
    error = commands.with_namespace(change.message, key.namespace)
    optional = {
        "flowId" if run.is_flow else "jobId": change.run_id,
        "step": run.step if _has_failed(change) else "",
        "date": run.date,
        "filesExpireAt": run.files_expire_at,
        "url": _url(notice, change),
        "count": change.count if is_counted else 0,
        "isRepeat": change.is_repeat,
        "hasEnded": change.has_ended,
        "error": error if notice.with_errors else "",
    }
    return entry | {name: value for name, value in optional.items() if value}
