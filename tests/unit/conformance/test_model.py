"""Checks the store's guarantees on random command histories.

Set ANVILMQ_MODEL_RUNS to run more histories, and ANVILMQ_MODEL_SEED to run different ones.
"""

import os
from typing import Final

import hypothesis
import pytest
from hypothesis import HealthCheck, stateful

from tests.support import thorough
from tests.support.rules import rule
from tests.unit.conformance.model import StoreMachine
from tests.unit.conformance.model_flows import FlowMachine
from tests.unit.conformance.model_groups import GroupMachine
from tests.unit.conformance.model_schedulers import SchedulerMachine

RUNS: Final = thorough.size("ANVILMQ_MODEL_RUNS", 30)
SEED: Final = int(os.environ.get("ANVILMQ_MODEL_SEED", "0"))
STEPS: Final = 60


@rule("1.1")
@rule("8")
@pytest.mark.timeout(600 + 5 * RUNS)
def test_random_job_histories_preserve_invariants() -> None:
    play(StoreMachine, RUNS // 2)


@rule("6.2")
@rule("6.7")
@pytest.mark.timeout(600 + 5 * RUNS)
def test_random_scheduler_histories_preserve_invariants() -> None:
    play(SchedulerMachine, RUNS // 2)


@rule("5.2")
@rule("5.3")
@rule("5.5")
@rule("5.7")
@pytest.mark.timeout(600 + 5 * RUNS)
def test_random_flow_histories_preserve_invariants() -> None:
    # Flow histories take about twice as long as the others.
    play(FlowMachine, RUNS // 4)


@rule("3.1")
@rule("3.2")
@rule("3.6")
@pytest.mark.timeout(300 + RUNS)
def test_random_group_histories_preserve_order_exclusion_and_progress() -> None:
    play(GroupMachine, RUNS // 3)


def play(machine: type[stateful.RuleBasedStateMachine], runs: int = RUNS) -> None:
    print(f"seed {SEED}, {runs} histories of at most {STEPS} steps")
    settings = hypothesis.settings(
        max_examples=runs,
        stateful_step_count=STEPS,
        deadline=None,
        database=None,
        print_blob=True,
        suppress_health_check=list(HealthCheck),
    )
    stateful.run_state_machine_as_test(hypothesis.seed(SEED)(machine), settings=settings)
