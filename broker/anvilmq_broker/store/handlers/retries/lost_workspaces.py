"""Refuses a retry that would run a step without the files that earlier steps left in a workspace
(rule 9.9).

The broker does not manage workspaces. It knows them from the records that runners store as the
progress of the jobs that use one, and of the loops and runs around those jobs. Those records are
incomplete, so this module has to infer three facts. A retry lacks files only if all of them hold:

1. The workspace is gone. It is deleted when its run succeeds or becomes an old failure, and
   otherwise a keep time after the run has ended.
2. A completed node wrote to it, and the retry does not run that node again (`_find_writers`).
3. A node that the retry runs will mount it (`_find_needs`).

The two possible mistakes are not equally bad. A needless warning costs nothing, whereas a needless
rejection blocks a retry that would have worked. So a fact that the records leave open is assumed
to hold, which is enough for a warning. A rejection also needs evidence of the first and the third:
the run has succeeded or its keep time is recorded, and a record shows that a step which is not
expected to be skipped mounts the workspace. The second fact is only assumed for a loop or a run
whose jobs have been removed, because nothing remains to show what they wrote.
"""

from collections import defaultdict
from enum import Enum, auto
from typing import NamedTuple

from anvilmq_broker.domain import ids, rejections
from anvilmq_broker.domain.errors import Rejection
from anvilmq_broker.domain.jobs.job import UNRESOLVED, Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunIf, StepKind
from anvilmq_broker.domain.state import FinishReason, State
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.retries.graph_index import Changes, GraphIndex, reachable
from anvilmq_broker.store.rows import graph_rows, old_failure_rows
from anvilmq_common.workspaces import DEFAULT_KEEP_FAILED_S, WorkspaceUse, parse_use


class _Need(Enum):
    """Whether a step will mount a workspace."""

    NO = auto()
    POSSIBLE = auto()
    YES = auto()


class Outlook(NamedTuple):
    """The warnings about a retry's inputs, and when each workspace that it needs will expire."""

    warnings: list[str]
    expiries: list[int]


def check(graph: GraphIndex, changes: Changes) -> Outlook | Rejection:
    """Reject a retry that needs a deleted workspace's files, or return warnings if it might."""
    uses_by_owner = defaultdict[int, dict[int, WorkspaceUse]](dict)
    for number, progress_json in sql.workspace_records(graph.tx.db, graph.root.number):
        if (use := parse_use(progress_json)) is None:
            continue
        if not use.scope:
            uses_by_owner[graph.root.number][number] = use
        elif decoded := ids.decode(use.scope):
            _, owner = decoded
            uses_by_owner[owner][number] = use
    owners = uses_by_owner.keys() & graph.jobs.keys()
    warnings = []
    expiries = []
    for owner in sorted(owners & changes.reset):
        workspace = _Workspace(graph, owner, owners, uses_by_owner[owner])
        outcome = workspace.check(changes)
        if isinstance(outcome, Rejection):
            return outcome
        if outcome is not None:
            warnings.append(outcome)
        elif workspace.is_awaiting_expiry and workspace.is_needed(changes):
            expiries.append(workspace.expires_ms)
    return Outlook(warnings, expiries)


class _Workspace:
    """The workspace of a finished flow or nested run, which is its owner.

    Args:
        owners: The owners of all workspaces in the flow.
        uses: The records of this workspace, by job number.
    """

    def __init__(
        self, graph: GraphIndex, owner: int, owners: set[int], uses: dict[int, WorkspaceUse]
    ) -> None:
        self._graph = graph
        self._owner = graph.jobs[owner]
        self._is_old_failure = bool(old_failure_rows.among(graph.tx.db, graph.tx.staged, [owner]))
        self._uses = uses
        self._keep_s = uses[owner].keep_failed_s if owner in uses else None
        self._handlers = {
            (queue, name)
            for use in uses.values()
            for queue, names in use.handlers.items()
            for name in names
        }
        below = reachable([owner], graph.children)
        private_runs = owners & below
        self._members = below - private_runs - reachable(private_runs, graph.children)

    @property
    def expires_ms(self) -> int:
        """When the workspace is deleted, if its run has ended without success."""
        keep_s = DEFAULT_KEEP_FAILED_S if self._keep_s is None else self._keep_s
        return self._owner.finished_at_ms + keep_s * 1_000

    @property
    def is_awaiting_expiry(self) -> bool:
        if self._owner.state <= State.COMPLETED or self._is_old_failure:
            return False
        return self._graph.tx.now_ms < self.expires_ms

    def is_needed(self, changes: Changes) -> bool:
        """Return whether the retry may read files that it does not write again."""
        if self._find_writers(changes) <= changes.repeated:
            return False
        return not self._find_needs(changes) <= {_Need.NO}

    def check(self, changes: Changes) -> Rejection | str | None:
        """Return a rejection or a warning if the retry lacks files, or else None."""
        if not self._owner.terminal or self.is_awaiting_expiry or not self.is_needed(changes):
            return None
        has_completed = self._owner.state is State.COMPLETED
        writers = self._find_writers(changes)
        needs = self._find_needs(changes)
        remedy = "start a new run"
        if (step := self._find_step_that_repeats(writers)) is not None:
            remedy += f", or {rejections.advise_retry_from(self._graph.path_text(step))}"
        if has_completed:
            loss = "was deleted when its run succeeded"
        elif self._is_old_failure and self._graph.tx.now_ms < self.expires_ms:
            loss = "was deleted when its run became an old failure"
        elif self._keep_s is not None:
            loss = f"was kept for only {self._keep_s} seconds after its run ended"
        else:
            loss = "may have expired"
        is_loss_certain = has_completed or self._keep_s is not None
        if is_loss_certain and _Need.YES in needs:
            problem = f"the retry needs files from a workspace that {loss}"
            return Rejection("JOB_STATE", f"{problem}; {remedy}")
        return f"the workspace {loss}; if a step fails because it needs the files, {remedy}"

    def _find_writers(self, changes: Changes) -> set[int]:
        """Return the nodes that left files in the workspace, and are completed or marked done."""
        jobs = self._graph.jobs
        completed = {
            number
            for number in self._members
            if jobs[number].state is State.COMPLETED or number in changes.done
        }
        control_nodes = {number for number in completed if jobs[number].is_control_node}
        writers = (completed - control_nodes) & self._uses.keys()
        # A loop or a run stands for the jobs that it has lost. Older runners did not always record
        # their use on it, so without a keep time any such node is assumed to have written files.
        if self._keep_s is not None:
            control_nodes &= self._uses.keys()
        return writers | self._graph.count_missing(control_nodes).keys()

    def _find_needs(self, changes: Changes) -> set[_Need]:
        """Return the distinct needs of the nodes that run again."""
        graph = self._graph
        to_run = sorted(changes.repeated & self._members)
        # A loop or a run that keeps its children is judged by those.
        to_judge = [
            graph.jobs[number]
            for number in to_run
            if not graph.jobs[number].is_control_node
            or number in changes.restarted
            or not graph.children[number]
        ]
        numbers = [job.number for job in to_judge]
        definitions = graph_rows.definitions(graph.tx.db, numbers) if numbers else {}
        return {self._need_of(job, definitions.get(job.number)) for job in to_judge}

    def _need_of(self, job: Job, node: NewNode | None) -> _Need:
        # The definition of a loop describes its items.
        handler = (node.job.queue, node.job.name) if node else (job.queue, job.name)
        info = self._graph.step_infos.get(job.number)
        if job.number in self._uses or handler in self._handlers:
            may_be_skipped = job.finish_reason == FinishReason.CONDITION_NOT_MET or (
                info is not None and info.run_if is RunIf.FAILED
            )
            return _Need.POSSIBLE if may_be_skipped else _Need.YES
        # No record describes the steps of a template that has never started, or any step that an
        # older runner has not run.
        is_described = self._handlers and not (info and info.template)
        is_approval = self._graph.kind(job.number) is StepKind.SIGNAL
        if job.graph_flags & UNRESOLVED and not is_described and not is_approval:
            return _Need.POSSIBLE
        return _Need.NO

    def _find_step_that_repeats(self, writers: set[int]) -> int | None:
        """Return the last completed step whose retry would run all of these nodes again."""
        graph = self._graph
        dependencies = defaultdict[int, list[int]](list)
        for number, dependents in graph.dependents.items():
            for dependent in dependents:
                dependencies[dependent].append(number)
        # Only a step around or before one writer can repeat all of them.
        around = graph.path(min(writers))
        candidates = {*around, *reachable(around, dependencies)} & graph.step_names.keys()
        for number in sorted(candidates & graph.jobs.keys(), reverse=True):
            if graph.jobs[number].state is not State.COMPLETED:
                continue
            restarted = {number, *reachable(graph.path(number), graph.dependents)}
            if writers <= restarted | reachable(restarted, graph.children):
                return number
        return None
