"""Warns when the failure of an optional step skips a step whose dependents still run (rule 9.4)."""

from collections.abc import Sequence

from anvilmq_broker.domain.flows import graph, references, step_rules
from anvilmq_broker.domain.flows.step_rules import Outcome
from anvilmq_broker.domain.jobs.job import Job
from anvilmq_broker.domain.messages.flows import NewNode
from anvilmq_broker.domain.messages.graphs import RunIf
from anvilmq_broker.domain.state import FinishReason
from anvilmq_broker.store import sql
from anvilmq_broker.store.handlers.running import reports
from anvilmq_broker.store.rows import graph_rows
from anvilmq_broker.store.transaction import Transaction
from anvilmq_common import bypasses


class BypassWarnings:
    """Checks the steps that were skipped in one pass over graph nodes. It reads each graph's steps
    at most once.
    """

    def __init__(self, tx: Transaction) -> None:
        self._tx = tx
        self._graphs: dict[int, list[bypasses.Links]] = {}

    def check(self, skipped: Job, node: NewNode, dependencies: Sequence[Outcome]) -> None:
        """Warn in the run's log if a step was skipped because an optional step failed, and a later
        step still runs.

        `node` is the definition of the skipped step.
        """
        if skipped.finish_reason != FinishReason.CONDITION_NOT_MET:
            return
        needed_results = graph.step_of(node).uses
        for outcome in dependencies:
            has_failed = not outcome.completed and outcome.reason not in step_rules.SKIPPED
            caused_skip = outcome.optional and has_failed and outcome.name in needed_results
            if not caused_skip:
                continue
            # The name of a step that runs after the skipped one regardless, if there is one.
            later = bypasses.step_after_skip(
                self._steps_of_same_graph(skipped), outcome.name, _links(node)
            )
            if later is not None:
                problem = (
                    f"step {node.key!r} was skipped, because the optional step {outcome.name!r} {outcome.verb}, "
                    f"but that does not stop step {later!r}"
                )
                reports.warn_in_flow(
                    self._tx, skipped, f"{problem}; {bypasses.remedy(outcome.name)}"
                )
                return

    def _steps_of_same_graph(self, step: Job) -> list[bypasses.Links]:
        """Return the dependency links of the steps in this step's graph, except clean-up steps."""
        db = self._tx.db
        ((_, owner),) = sql.graphs_of_steps(db, [step.number])
        if owner not in self._graphs:
            outcomes = graph_rows.outcomes(sql.step_outcomes(db, [owner]))[owner]
            numbers = sorted(outcome.number for outcome in outcomes if not outcome.cleanup)
            nodes = graph_rows.definitions(db, numbers)
            self._graphs[owner] = [_links(nodes[number]) for number in numbers if number in nodes]
        return self._graphs[owner]


def _links(node: NewNode) -> bypasses.Links:
    """Describe which steps a step waits for, needs the results of, and tests in its `when`."""
    step = graph.step_of(node)
    tested: set[str] = set()
    if step.when is not None:
        for comparison in step.when.comparisons.values():
            tested.update(
                reference.step for reference in references.found_in(*comparison.documents.values())
            )
    return bypasses.Links(
        name=node.key,
        dependencies=frozenset(step.depends_on),
        required=frozenset(step.uses),
        tested=frozenset(tested),
        needs_success=step.run_if is RunIf.SUCCEEDED,
    )
