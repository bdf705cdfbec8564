"""The example graph runs from a JobScheduler with pod handlers, is approved, and is backfilled."""

import asyncio
import json

import pytest

from anvilmq import Job
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.plugin import anvilmq, run
from tests.e2e.kubernetes.resources import resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

# Berlin left daylight saving time on 26 October 2025, so 02:30 occurred twice on that day.
TICKS = [f"2025-10-{day}T0{int(day > 26)}:30" for day in range(23, 30)]
NOT_SUSPICIOUS_IN_2025 = """grep -q 2025-10 "$ANVILMQ_PAYLOAD_FILE" && value=false || value=true
echo "suspicious:=$value" >> "$ANVILMQ_RESULT_FILE"
"""


def manifests():
    """Return the example. To save time, only `list` and `check` run in pods."""
    template, scheduler, pool = examples.graph()
    for step in template["spec"]["steps"]:
        if step["name"] in ("convert", "publish"):
            step["job"]["queue"] = "python"
    (check,) = (handler for handler in pool["spec"]["handlers"] if handler["name"] == "check")
    check["pod"]["spec"]["containers"][0]["command"][-1] = NOT_SUSPICIOUS_IN_2025
    return template, scheduler, pool


def approve_first_run(kubectl, published):
    wait_until(lambda: anvilmq(kubectl, "flow list -o name"), "the scheduler starts a flow")
    flow_id = anvilmq(kubectl, "flow list -o name")
    wait_until(
        lambda: "awaiting_signal" in anvilmq(kubectl, f"flow steps {flow_id}"),
        "the flow awaits approval",
        240,
    )
    assert published == []
    assert anvilmq(kubectl, f"flow approve {flow_id}") == "approve approved"
    assert json.loads(run(kubectl, f"job wait {flow_id} --timeout 120s")) == {"publish": None}


def backfill(kubectl, scheduler):
    kubectl.apply(scheduler)
    wait_until(
        lambda: "30 2 * * *" in anvilmq(kubectl, "schedule get nightly-sales"),
        "the schedule changes",
    )
    run(
        kubectl,
        "schedule backfill nightly-sales --from 2025-10-23 --to 2025-10-30 --parallel 4 --yes",
    )


def follow_a_flow_run(kubectl):
    steps = [
        {
            "name": "never",
            "dependsOn": ["go"],
            "runIf": "Failed",
            "forEach": [1],
            "job": {"queue": "q", "name": "n"},
        },
        {"name": "go", "signal": {}},
    ]
    flow_run = resource("FlowRun", "once", {"templateRef": {"name": "small"}})
    kubectl.apply(resource("FlowTemplate", "small", {"steps": steps}), flow_run)
    kubectl.wait("--for=jsonpath={.status.steps[0].state}=AwaitingSignal", "flowrun/once")
    anvilmq(kubectl, f"flow approve {kubectl.get('flowrun/once')['status']['flowId']}")
    kubectl.wait("--for=condition=Succeeded", "flowrun/once")
    assert [step["state"] for step in kubectl.get("flowrun/once")["status"]["steps"]] == [
        "Succeeded",
        "Skipped",
    ]


def test_example_runs_on_schedule_is_approved_and_is_backfilled(kubectl):
    template, scheduler, pool = manifests()
    kubectl.apply(
        template,
        pool,
        scheduler | {"spec": scheduler["spec"] | {"schedule": "* * * * * *", "limit": 1}},
    )
    converted, published = [], []
    with pools.connected(kubectl) as app:

        @app.job(queue="python")
        async def convert(_job: Job, args: dict) -> str:
            converted.append(args["path"])
            return args["path"]

        @app.job(queue="python")
        async def publish(job: Job, _args: None) -> None:
            published.append(f"{job.tick_at:%Y-%m-%dT%H:%M}")

        async def work():
            async with app.worker(queues=["python"]):
                await asyncio.to_thread(approve_first_run, kubectl, published)
                await asyncio.to_thread(backfill, kubectl, scheduler)

        asyncio.run(work())
    follow_a_flow_run(kubectl)
    assert sorted(published[1:]) == TICKS
    assert sorted(converted[2:]) == [
        f"{tick[:10]}-{region}.csv" for tick in TICKS for region in ("eu", "us")
    ]
