"""`anvilmq flow retry --from` on a run whose workspace was deleted when it succeeded."""

import json

import pytest

TEMPLATES = """
name: site
steps:
- {name: build, job: {queue: mail, name: build}}
- {name: publish, dependsOn: [build], job: {queue: mail, name: publish}}
- {name: notify, dependsOn: [publish], job: {queue: mail, name: notify}}
---
name: sites
steps:
- {name: each, forEach: [1, 2], parallelism: 1, template: {name: site}}
---
name: joined
steps:
- {name: left, job: {queue: mail, name: left}}
- {name: right, job: {queue: mail, name: right}}
- {name: join, dependsOn: [left, right], job: {queue: mail, name: join}}
"""


def error_of(result):
    return result.err.strip().removesuffix(" (JOB_STATE)")


def run(shell, broker, template, steps, *, private=False):
    """Start a template, and complete some steps. All but `notify` record a claim, as the runner
    does.
    """
    shell.run("flow template apply -", stdin=TEMPLATES)
    flow_id = shell.run("flow run", template).out.strip()
    for _ in range(steps):
        lease = broker.claim()
        job = broker.job(lease["job_id"])
        if job.name != "notify":
            scope = {"anvilmq.io/workspace-scope": job.parent_ids[0]} if private else {}
            progress = json.dumps({"anvilmq.io/workspace": "uid"} | scope)
            broker.call("ReportProgress", **lease, progress_json=progress)
        broker.complete(lease)
    return flow_id


@pytest.mark.parametrize(
    ("template", "steps", "private", "refused", "remedy"),
    [
        ("site", 3, False, "publish", "build"),
        ("sites", 6, False, "each.1", "each"),
        ("sites", 3, True, "each.0.publish", "each.0.build"),
    ],
)
def test_retry_without_the_files_is_refused_and_its_remedy_works(
    shell, broker, template, steps, private, refused, remedy
):
    flow_id = run(shell, broker, template, steps, private=private)
    before = broker.jobs()
    result = shell.run(f"flow retry {flow_id} --from {refused}")
    assert (result.code, broker.jobs()) == (4, before)
    assert error_of(result).removesuffix(")").endswith(f"use --from {remedy}")
    assert shell.run(f"flow retry {flow_id} --from {remedy}").out == f"retried from {remedy}\n"


def test_no_step_is_suggested_if_none_recreates_all_files(shell, broker):
    flow_id = run(shell, broker, "joined", 3)
    assert error_of(shell.run(f"flow retry {flow_id} --from left")).endswith("; start a new run")


@pytest.mark.parametrize(("steps", "step"), [(3, "notify"), (2, "publish")])
def test_retry_that_needs_no_deleted_files_goes_ahead(shell, broker, steps, step):
    flow_id = run(shell, broker, "site", steps)
    assert shell.run(f"flow retry {flow_id} --from {step}").out == f"retried from {step}\n"


def test_retry_of_the_step_by_its_id_is_refused_too(shell, broker):
    run(shell, broker, "site", 3)
    (publish,) = [job for job in broker.jobs() if job.name == "publish"]
    assert (
        "needs files from a workspace that was deleted"
        in shell.run("job retry", publish.job_id).err
    )
