"""A pipeline gives the right total or fails with the true cause, and a result arrives whole or not
at all.
"""

import pytest

from anvilmq import JobCancelled, JobFailed, errors
from tests.e2e.kubernetes import file_pipeline, pools
from tests.e2e.kubernetes.plugin import anvilmq, jobs_of
from tests.e2e.kubernetes.resources import POD, resource
from tests.e2e.kubernetes.signals import kill_container
from tests.e2e.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
FILES, TOTAL, WAIT = 30, {"rows": 465}, "700s"
READERS = "anvilmq.io/step=count"
ACTIVE_JOBS = "job list --state active -o name"
POOL, RUNNER = "workerpool/anvilmq-runner", "deployment/anvilmq-pool-anvilmq-runner"
MESSAGE_LIMITS = {1: 4096, 2: 4096, 3: 4096, 4: 3072, 5: 2457, 6: 2048}


def kill_runner(kubectl, _):
    (runner,) = pools.workers(kubectl, "anvilmq-runner")
    kill_container(kubectl, f"pod/{runner['metadata']['name']}")


def kill_broker(kubectl, _):
    kill_container(kubectl, POD)


def delete_finished_pods(kubectl, _):
    kubectl("annotate", POOL, "anvilmq.io/reconcile=paused")
    kubectl.wait_for_reason(POOL, "Paused", type="Reconciling")
    kubectl("scale", RUNNER, "--replicas=0")
    wait_until(lambda: not pools.workers(kubectl, "anvilmq-runner"), "the runner has stopped", 240)
    kubectl.wait("--for=condition=Complete", "jobs", f"--selector={READERS},!anvilmq.io/reported")
    kubectl("delete", "pods", f"--selector={READERS}")
    kubectl("annotate", POOL, "anvilmq.io/reconcile-")


def delete_claim(kubectl, _):
    kubectl("delete", "pvc", "--selector=anvilmq.io/workspace", "--wait=false")


def edit_template(kubectl, _):
    inner, outer = file_pipeline.templates()
    (container,) = inner["spec"]["steps"][0]["job"]["pod"]["spec"]["containers"]
    container["args"] = ['echo rows:=0 >> "$ANVILMQ_RESULT_FILE"']
    del inner["spec"]["workspace"], outer["spec"]["workspace"]
    kubectl.apply(inner, outer)


def cancel_and_retry(kubectl, flow):
    anvilmq(kubectl, f"flow cancel {flow.id}")
    with pytest.raises(JobCancelled):
        flow.result_sync(timeout=WAIT)
    wait_until(
        lambda: not pools.unfinished_pods(kubectl, READERS), "the cancelled pods have stopped", 240
    )
    # The runner reports each of those jobs shortly after its pod has stopped.
    wait_until(lambda: not anvilmq(kubectl, ACTIVE_JOBS), "no job is active", 240)
    anvilmq(kubectl, f"flow retry {flow.id}")


def delete_template(kubectl, _):
    kubectl("delete", "flowtemplate/files")


@pytest.mark.parametrize(
    ("fault", "cause"),
    [
        (kill_runner, None),
        (kill_broker, None),
        (
            delete_finished_pods,
            "not available, because the pod of Job .* was deleted before it was read",
        ),
        (delete_claim, "workspace, claim .*, was deleted"),
        (edit_template, None),
        (cancel_and_retry, None),
        (delete_template, "workspace, claim .*, was deleted|FlowTemplate files"),
    ],
)
def test_pipeline_gives_the_right_total_or_the_true_cause_and_leaves_nothing(kubectl, fault, cause):
    keep_failed_s = 3_600 if fault in (cancel_and_retry, delete_template) else 0
    kubectl.apply(*file_pipeline.templates(keep_failed_s), file_pipeline.run("sum", FILES))
    with pools.connected(kubectl) as app:
        flow = app.handle(file_pipeline.flow_id(kubectl, "sum"))
        wait_until(
            lambda: kubectl.list("jobs", f"{READERS},anvilmq.io/reported"),
            "a file has been read",
            400,
        )
        fault(kubectl, flow)
        if cause is None:
            assert flow.result_sync(timeout=WAIT) == TOTAL
        else:
            with pytest.raises((JobFailed, JobCancelled), match=cause):
                flow.result_sync(timeout=WAIT)
    file_pipeline.wait_until_nothing_remains(kubectl)


def pod_step(name, script, result_from="LastLine"):
    pod = {"spec": {"containers": [pools.container(script)]}}
    return {"name": name, "job": {"pod": pod, "resultFrom": result_from, "maxAttempts": 1}}


def outcomes(kubectl, writers):
    """Run each step with a reader. Return the writers' results, or the errors of their readers."""
    readers = [
        pod_step(f"read-{name}", "true")
        | {"when": {"value": f"$(steps.{name}.result)", "in": [""]}}
        for name in (step["name"] for step in writers)
    ]
    template = resource("FlowTemplate", "results", {"steps": writers + readers})
    kubectl.apply(template, resource("FlowRun", "results", {"templateRef": {"name": "results"}}))
    with pools.connected(kubectl) as app:
        flow = app.handle(file_pipeline.flow_id(kubectl, "results"))
        with pytest.raises(JobFailed):
            flow.result_sync(timeout=WAIT)
        jobs, results = jobs_of(app, flow.id), {}
        for name in (step["name"] for step in writers):
            try:
                results[name] = app.handle(jobs[name].job_id).result_sync(timeout=WAIT)
            except errors.PayloadInvalid:
                results[name] = errors.PayloadInvalid("$", jobs[f"read-{name}"].finish_message)
        return results


def python(code):
    return f"python3 -uc 'import json, sys, time; {code}'"


def test_message_under_the_limit_arrives_whole_and_a_longer_one_fails_its_reader(kubectl):
    def writer(count, size):
        script = f"head -c {size} /dev/zero | tr '\\0' x > /dev/termination-log"
        step = pod_step(f"c{count}-{size}", script, result_from="TerminationMessage")
        spec = step["job"]["pod"]["spec"]
        others = [pools.container("true", f"other-{number}") for number in range(1, count)]
        spec["containers"], spec["initContainers"] = spec["containers"] + others[1:], others[:1]
        return step

    limits = MESSAGE_LIMITS.items()
    results = outcomes(
        kubectl, [writer(count, limit + extra) for count, limit in limits for extra in (-1, 1)]
    )
    for count, limit in limits:
        assert results[f"c{count}-{limit - 1}"] == "x" * (limit - 1)
        assert f"reached the limit of {limit:,} bytes" in results[f"c{count}-{limit + 1}"].message


def test_last_line_arrives_whole_or_fails_its_reader(kubectl):
    size = (256 << 10) - len('""')
    interrupted = (
        "line = json.dumps(list(range(9000))); print(line[:30000], end=str()); time.sleep(1); "
        "print(404, file=sys.stderr); time.sleep(1); print(line[30000:])"
    )
    results = outcomes(
        kubectl,
        [
            pod_step("under", python(f'print("noise\\n" * 500 + json.dumps("x" * {size - 1}))')),
            pod_step("over", python(f'print(json.dumps("x" * {size + 1}))')),
            pod_step("text-under", python(f'print("x" * {size - 1})'), result_from="LastLineText"),
            pod_step("text-over", python(f'print("x" * {size + 1})'), result_from="LastLineText"),
            pod_step("no-newline", "echo working; printf 1.10", result_from="LastLineText"),
            pod_step("interrupted", python(interrupted)),
            pod_step("text-interrupted", python(interrupted), result_from="LastLineText"),
            pod_step(
                "merged",
                f"exec 2>&1; {python('print(404, file=sys.stderr); print(list(range(9000)))')}",
            ),
        ],
    )
    assert results["under"] == results["text-under"] == "x" * (size - 1)
    assert (results["no-newline"], results["merged"]) == ("1.10", list(range(9000)))
    causes = {
        "over": "exceeds 262,144 bytes",
        "text-over": "exceeds 262,144 bytes",
        "interrupted": "is not JSON",
        "text-interrupted": "standard error interrupted",
    }
    for name, cause in causes.items():
        assert cause in results[name].message
