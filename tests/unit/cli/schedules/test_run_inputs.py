"""`schedule run` with other data or parameters."""

import json

import pytest

from anvilmq_broker.gateway.status import Failure

JOB = """
name: pay
schedule: "@manual"
jobTemplate:
  {queue: mail, name: pay, data: {mode: daily}, maxAttempts: 1, attemptTimeoutSeconds: 3,
   groupId: ledger, priority: 7, labels: {team: finance}}
"""
TEMPLATE = """
name: export
params: [{name: region}, {name: batch, type: Integer}]
steps: [{name: a, job: {queue: mail, name: a, data: [$(params.region), $(params.batch)]}}]
"""
FLOW = """
name: export
schedule: "@manual"
flow: {templateRef: {name: export}, params: {region: eu, batch: 5}}
"""


@pytest.fixture(autouse=True)
def _schedulers(shell):
    for command, document in (("flow template", TEMPLATE), ("schedule", JOB), ("schedule", FLOW)):
        result = shell.run(f"{command} apply -", stdin=document)
        assert result.code == 0, result.err


def test_other_data_keeps_the_options(shell, broker):
    job = broker.job(shell.run("schedule run pay -d", '{"mode": "full"}').out.strip())
    assert json.loads(job.data) == {"mode": "full"}
    assert (job.policy.max_attempts, job.policy.attempt_timeout_ms) == (1, 3_000)
    assert (job.scheduler, job.group_id, job.priority) == ("pay", "ledger", 7)
    assert job.labels == {"team": "finance"}


@pytest.mark.parametrize(("pair", "data"), [("batch=10", ["eu", 10]), ("region=10", ["10", 5])])
def test_parameter_has_its_declared_type(shell, broker, pair, data):
    assert shell.run(f"schedule run export -p {pair}").code == 0
    [step] = [job for job in broker.jobs() if job.name == "a"]
    assert json.loads(broker.job(step.job_id).data) == data


@pytest.mark.parametrize(
    ("arguments", "problem"),
    [
        ("pay -p a=1", "--param: pay runs a single job, so use --data"),
        ("pay -d {", "--data"),
        ("pay -d 1 -p a=1", "cannot be combined"),
        ("export -d 1", "--data: the scheduler runs a flow"),
        ("export -p batch=x", "--param: batch must be a JSON integer"),
        ("export -p bacth=1", "did you mean 'batch'?"),
    ],
)
def test_mistake_starts_nothing(shell, broker, arguments, problem):
    result = shell.run(f"schedule run {arguments}")
    assert (result.code, broker.jobs()) == (2, [])
    assert problem in result.err


def test_dry_run_starts_nothing(shell, broker):
    assert (shell.run("schedule run pay -d 1 --dry-run").code, broker.jobs()) == (0, [])


@pytest.mark.parametrize(
    ("fields", "problem"),
    [
        ({"data_json": "{"}, "data_json: must be valid JSON"),
        ({"data_json": json.dumps("x" * 2**20)}, "data_json.*1048578"),
        ({"data_json": "1", "tick_at_ms": 1_000}, "tick_at_ms: cannot be combined"),
        ({"data_json": "1", "parameters_json": "{}"}, "data_json: cannot be combined"),
        ({"name": "export", "parameters_json": "[]"}, "must be a JSON object"),
    ],
    ids=["malformed", "too large", "backfill", "both", "no object"],
)
def test_broker_rejects_an_invalid_request(broker, fields, problem):
    with pytest.raises(Failure, match=problem):
        broker.call("TriggerScheduler", **{"name": "pay"} | fields)
    assert broker.jobs() == []
