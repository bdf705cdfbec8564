"""Every command that runs work again prints its warnings and refusals in its dry run too."""

import re

import pytest

from tests.support import durable
from tests.support.rules import rule

JOB = {"queue": "mail", "name": "send"}
RETRIES = (
    "job retry {job}",
    "job retry --queue mail --state failed,cancelled --yes",
    "job retry --queue mail --state failed,cancelled --yes -o name",
)
REDRIVES = (
    "job redrive {letter}",
    "job redrive --queue dead --yes",
    "job redrive --queue dead --yes -o name",
)
FLOW_RETRIES = ("flow retry {flow}", "flow retry {flow} --from first")
REPAIR = "schedule repair hourly --from 2020-01-01 --include cancelled --yes"
MARK_DONE = "schedule mark-done hourly --from {tick} --to now --yes"
BACKFILL = "schedule backfill hourly --from {tick} --run-key again --yes --timeout 1s"


@pytest.fixture(autouse=True)
def _dead_letters(broker):
    broker.call("UpdateQueue", queue="mail", config={"dead_letter_queue": "dead"})


def fail(broker, lease, **fields):
    broker.settle(lease, "FAIL", non_retryable=True, **fields)
    return lease["job_id"]


def add_graph(broker, **first):
    steps = [
        {"name": "first", "job": JOB, **first},
        {"name": "last", "depends_on": ["first"], "job": JOB},
    ]
    broker.call("AddFlow", root={"graph": {"steps": steps}})


def start_tick(shell, broker, policy="Allow"):
    fields = f"name: hourly, everySeconds: 3600, concurrencyPolicy: {policy}, jobTemplate: {JOB}"
    assert shell.run("schedule apply -", stdin=f"{{{fields}}}").code == 0
    broker.advance(3_601)
    return broker.claim()


def return_after_cancellation(broker, lease):
    broker.call("CancelJob", job_id=lease["job_id"])
    broker.complete(lease)
    return lease["job_id"]


def compensated_step(shell, broker):
    add_graph(broker)
    lease = broker.claim()
    broker.call("SaveSteps", steps=[lease | step for step in durable.COMPENSATED_STEPS])
    return fail(broker, lease, discarded_failures=["charge"])


def returned_step(shell, broker):
    add_graph(broker)
    return return_after_cancellation(broker, broker.claim())


def returned_tick(shell, broker):
    return return_after_cancellation(broker, start_tick(shell, broker))


def removed_returned_tick(shell, broker):
    broker.call("DeleteJob", job_id=returned_tick(shell, broker))


def returned_tick_that_failed_later(shell, broker):
    returned_tick(shell, broker)
    assert shell.run(f"{REPAIR} --from-start").code == 0
    broker.advance(2)
    job_id = fail(broker, broker.claim())
    broker.advance(2)
    return job_id


def returned_trigger(shell, broker):
    job_id = fail(broker, start_tick(shell, broker))
    assert shell.run("schedule run hourly").code == 0
    return_after_cancellation(broker, broker.claim())
    return job_id


def failed_trigger(shell, broker):
    job_id = fail(broker, start_tick(shell, broker))
    assert shell.run("schedule run hourly").code == 0
    fail(broker, broker.claim())
    return job_id


def failed_tree_with_waiting_child(shell, broker):
    children = [
        {"name": name, "job": JOB, "parent": "root", "onFailure": "FailParent"} for name in "ab"
    ]
    template = {"name": "tree", "nodes": [{"name": "root", "job": JOB}, *children]}
    assert shell.run("flow template apply -", stdin=str(template)).code == 0
    schedule = "{name: hourly, everySeconds: 3600, flow: {templateRef: {name: tree}}}"
    assert shell.run("schedule apply -", stdin=schedule).code == 0
    broker.advance(3_601)
    return fail(broker, broker.claim())


def optional_step(shell, broker):
    add_graph(broker, optional=True)
    job_id = fail(broker, broker.claim())
    broker.complete(broker.claim())
    return job_id


def replaceable_tick(shell, broker):
    return fail(broker, start_tick(shell, broker, "Replace"))


def coalescing_tick(shell, broker):
    return fail(broker, start_tick(shell, broker, "Coalesce"))


def overlapping_tick(shell, broker):
    job_id = fail(broker, start_tick(shell, broker, "Forbid"))
    broker.advance(3_600)
    return job_id


def completed_tick(shell, broker):
    job_id = fail(broker, start_tick(shell, broker))
    assert shell.run(f"{REPAIR} --from-start").code == 0
    broker.advance(2)
    broker.complete(broker.claim())
    return job_id


def removed_run_of_completed_tick(shell, broker):
    broker.call("DeleteJob", job_id=completed_tick(shell, broker))


def removed_durable_job(shell, broker):
    broker.add()
    lease = broker.claim()
    broker.call("SaveSteps", steps=[lease | durable.COMPENSATED_STEPS[0]])
    broker.call("DeleteJob", job_id=fail(broker, lease))


def taken_custom_id(shell, broker):
    broker.add(custom_id="order-7")
    broker.call("DeleteJob", job_id=fail(broker, broker.claim()))
    broker.add(custom_id="order-7")


SITUATIONS = [
    (compensated_step, "steps ran after", (*RETRIES, *REDRIVES, FLOW_RETRIES[0])),
    (returned_step, "returned without an error", (*RETRIES, *FLOW_RETRIES)),
    (returned_tick, "returned without an error", (*RETRIES, REPAIR)),
    (returned_tick, "returned without an error", (f"{REPAIR} --from-start", BACKFILL)),
    (removed_returned_tick, "returned without an error", (REPAIR, BACKFILL)),
    (returned_tick_that_failed_later, "returned without an error", (*RETRIES, *REDRIVES, REPAIR)),
    (returned_trigger, "manual run", (RETRIES[0], BACKFILL)),
    (failed_trigger, "may have done its work", (*RETRIES, *REDRIVES[1:], REPAIR)),
    (
        failed_tree_with_waiting_child,
        "still has unfinished jobs",
        (f"{REPAIR} --from-start", BACKFILL, MARK_DONE),
    ),
    (optional_step, "completed steps run again: last", REDRIVES[:1]),
    (optional_step, "continued without it", (*RETRIES[1:], *REDRIVES[1:])),
    (replaceable_tick, "Replace policy", (*RETRIES, *REDRIVES)),
    (coalescing_tick, "Coalesce policy", (*RETRIES, *REDRIVES)),
    (overlapping_tick, "Forbid policy", (*RETRIES, *REDRIVES)),
    (completed_tick, "completed", (*RETRIES, *REDRIVES, BACKFILL)),
    (completed_tick, "because it is done", ("schedule run hourly",)),
    (failed_tree_with_waiting_child, "does not count for a tick", ("flow run tree --at {tick}",)),
    (removed_run_of_completed_tick, "completed", REDRIVES),
    (removed_durable_job, "repeats those steps", REDRIVES),
    (taken_custom_id, "order-7", REDRIVES),
]


def problems(result):
    """Return the warnings and refusals of a command, without the words that name their subject."""
    prefix = r"(?:warning: |error: (?=skipped))(?:skipp\w+ )?(?:(?:a job|job \w+|flow \w+): )?"
    return re.findall(rf"^{prefix}(.*?)(?: \([A-Z_]+\))?$", result.err, re.MULTILINE)


@pytest.mark.parametrize(
    ("prepare", "expected", "template"),
    [(prepare, text, command) for prepare, text, commands in SITUATIONS for command in commands],
)
def test_dry_run_has_every_warning_and_refusal(shell, broker, prepare, expected, template):
    job_id = prepare(shell, broker)
    command = template.format(
        job=job_id,
        flow=job_id and broker.job(job_id).flow_id,
        letter=shell.run("job list --queue dead -o name").out.strip(),
        tick=shell.run("schedule history hourly -o name").out.strip(),
    )
    before = broker.jobs()
    dry_run = shell.run(f"{command} --dry-run")
    assert broker.jobs() == before
    real = shell.run(command)
    assert expected in dry_run.out + dry_run.err
    assert expected in real.out + real.err
    assert set(problems(real)) <= set(problems(dry_run))


@rule("1.22")
@pytest.mark.parametrize("template", REDRIVES)
def test_redriven_parent_waits_for_its_redriven_child(shell, broker, template):
    child = {"job": JOB, "on_failure": "CHILD_FAILURE_POLICY_FAIL_PARENT"}
    broker.call("AddFlow", root={"job": JOB, "children": [child]})
    fail(broker, broker.claim())
    letters = shell.run("job list --queue dead -o name").out.split()
    assert len(letters) == 2
    result = shell.run(template.format(letter=" ".join(letters)))
    assert problems(result) == []
    assert len(shell.run("job list --state waiting-children -o name").out.split()) == 1


@rule("1.9")
def test_history_says_that_a_cancelled_handler_returned(shell, broker):
    returned_tick(shell, broker)
    assert "may have done its work" in shell.run("schedule history hourly").out


@rule("6.16")
def test_unfinished_child_is_no_obstacle_to_retrying_its_own_run(shell, broker):
    failed_tree_with_waiting_child(shell, broker)
    plan = shell.run(f"{REPAIR} --dry-run").out
    assert "retry" in plan
    assert "unfinished jobs" not in plan


@rule("6.16")
def test_history_warns_until_a_failed_trees_children_finish(shell, broker):
    failed_tree_with_waiting_child(shell, broker)
    assert "unfinished jobs" in shell.run("schedule history hourly").out
    broker.complete(broker.claim())
    assert "unfinished jobs" not in shell.run("schedule history hourly").out


def test_plan_of_a_retry_by_id_names_the_completed_steps(shell, broker):
    plan = shell.run(f"job retry {optional_step(shell, broker)} --dry-run").out
    assert "first, last would run, although last already completed" in plan


def test_warning_precedes_the_confirmation(shell, broker):
    returned_step(shell, broker)
    declined = shell.run("job retry --queue mail --state cancelled", stdin="n\n", tty=True)
    assert "returned without an error" in declined.err
    assert "nothing was retried" in declined.err


@rule("6.16")
@pytest.mark.parametrize("command", [*RETRIES[1:], *REDRIVES[1:]])
def test_filter_skips_a_completed_tick_without_calling_it_an_error(shell, broker, command):
    job_id = completed_tick(shell, broker)
    result = shell.run(command)
    assert shell.run("job list --queue mail --state failed -o name").out.split() == [job_id]
    assert "error" not in result.err
    assert result.code == 4


@rule("1.22")
@pytest.mark.parametrize("template", REDRIVES[:2])
def test_redrive_reports_a_job_as_already_retried(job_id, shell, broker, template):
    broker.call("RetryJob", job_id=fail(broker, broker.claim()))
    command = template.format(letter=shell.run("job list --queue dead -o name").out.strip())
    dry_run = shell.run(f"{command} --dry-run")
    assert "already been retried" in dry_run.out + dry_run.err
    assert shell.run(command) == (0, "0 sent back, 1 already retried\n", "")


@rule("1.9")
@pytest.mark.parametrize(
    ("outcome", "has_returned"), [("COMPLETE", True), ("FAIL", False), ("RELEASE", False)]
)
def test_cancelled_attempt_says_whether_its_handler_returned(
    job_id, shell, broker, outcome, has_returned
):
    lease = broker.claim()
    broker.call("CancelJob", job_id=job_id)
    broker.settle(lease, outcome)
    assert shell.run("job list --state cancelled -o name").out.split() == [job_id]
    assert ("the handler returned anyway" in shell.run(f"job get {job_id}").out) == has_returned
    assert ("warning" in shell.run(f"job retry {job_id}").err) == has_returned
