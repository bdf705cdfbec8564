"""The weekend of `tests/e2e/processes/test_schedule_repair.py`, with pods and with seconds instead
of hours.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime

import pytest

from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.plugin import anvilmq
from tests.e2e.kubernetes.resources import POD, resource
from tests.e2e.kubernetes.signals import kill_container
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.rules import rule

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]

STEPS = ("load", "publish")
FAILING_STEPS = {
    "billing": "load",
    "orders": "publish",
    "refunds": "load",
    "stock": "publish",
    "taxes": "load",
}
BACKFILLED = ("billing", "orders")
FAILURES = 8
"""The number of failed runs of each schedule."""
EVERY_S = 10
WORK = (
    '[ "$STEP" = "$FAILING_STEP" ] && [ ! -e /journal/fixed ] && exit 1; '
    'note() { echo "$SCHEDULE $TICK $STEP $1" >> /journal/events; }; note start; sleep 1; note end'
)


def step(name, script, env, **job):
    variables = [{"name": key, "value": value} for key, value in env.items()]
    main = pools.container(
        script, env=variables, volumeMounts=[{"name": "journal", "mountPath": "/journal"}]
    )
    volumes = [{"name": "journal", "persistentVolumeClaim": {"claimName": "journal"}}]
    spec = {"securityContext": {"fsGroup": 1000}, "volumes": volumes, "containers": [main]}
    return {"name": name, "job": {"pod": {"spec": spec}, "maxAttempts": 1, **job}}


def define_templates(kubectl):
    env = {
        "SCHEDULE": "$(params.schedule)",
        "FAILING_STEP": "$(params.failing)",
        "TICK": "$(run.time)",
    }
    load, publish = (step(name, WORK, env | {"STEP": name}) for name in STEPS)
    pipeline = {
        "params": [{"name": "schedule"}, {"name": "failing"}],
        "steps": [load, publish | {"dependsOn": ["load"]}],
    }
    read = step("read", "paste -s -d, /journal/events", {}, resultFrom="LastLineText")
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    kubectl.apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": "journal"},
            "spec": claim,
        },
        resource("FlowTemplate", "pipeline", pipeline),
        resource(
            "FlowTemplate",
            "fix",
            {"steps": [step("fix", "touch /journal/fixed; : > /journal/events", {})]},
        ),
        resource("FlowTemplate", "read", {"steps": [read]}),
    )
    kubectl.wait("--for=condition=Ready", "flowtemplates", "--all", timeout=300)


def scheduler(name):
    flow = {
        "templateRef": {"name": "pipeline"},
        "params": {"schedule": name, "failing": FAILING_STEPS[name]},
    }
    spec = {
        "everySeconds": EVERY_S,
        "limit": FAILURES,
        "concurrencyPolicy": "Forbid",
        "catchUpPolicy": "None",
    }
    return resource("JobScheduler", name, spec | {"flow": flow})


def count(app, outcome):
    return sum(
        tick.count for name in FAILING_STEPS for tick in app.ticks_sync(name, outcomes=[outcome])
    )


def have_an_outage(kubectl, app):
    """Let every run fail, and keep the broker down for some ticks."""
    kubectl.apply(*map(scheduler, FAILING_STEPS))
    kubectl.wait("--for=condition=Ready", "jobschedulers", "--all", timeout=300)
    while not count(app, "missed"):
        kubectl("delete", POD)
        kubectl.wait("--for=create", POD)
        kubectl.wait("--for=condition=Ready", POD)
    wait_until(
        lambda: count(app, "failed") == FAILURES * len(FAILING_STEPS), "every run has failed", 600
    )


def history(kubectl, name):
    """Return the outcome of each tick that was not skipped, oldest first and by its time in
    seconds.
    """
    command = f"schedule history {name} --outcome unfinished,completed,failed,cancelled,missed --all -o json"
    return {
        at_s: tick["outcome"].removeprefix("TICK_OUTCOME_").lower()
        for tick in reversed(json.loads(anvilmq(kubectl, command))["items"])
        for at_s in range(int(tick["atMs"]) // 1_000, int(tick["lastAtMs"]) // 1_000 + 1, EVERY_S)
    }


def iso(at_s):
    return datetime.fromtimestamp(at_s, UTC).isoformat()


def expected_events(name, outcomes, backfilled):
    """Return the journal of a backfill, followed by that of a repair which keeps the completed
    steps.
    """
    remaining = {"missed": STEPS, "failed": STEPS[STEPS.index(FAILING_STEPS[name]) :]}
    runs = [(at_s, STEPS) for at_s in backfilled]
    runs += [
        (at_s, remaining[outcome]) for at_s, outcome in outcomes.items() if at_s not in backfilled
    ]
    return [
        (at_s, one, event) for at_s, steps in runs for one in steps for event in ("start", "end")
    ]


@rule("6.17")
@pytest.mark.timeout(1_800)
def test_each_selected_tick_completes_once_in_order_without_overlap(kubectl):
    define_templates(kubectl)
    with pools.connected(kubectl) as app, ThreadPoolExecutor(len(FAILING_STEPS)) as threads:

        def for_each_schedule(function):
            return dict(zip(FAILING_STEPS, threads.map(function, FAILING_STEPS), strict=True))

        def recover(name):
            for at_s in backfilled[name]:
                anvilmq(
                    kubectl,
                    f"schedule backfill {name} --from {iso(at_s)} --to {iso(at_s + 1)} --yes",
                )
            for _ in range(2):
                anvilmq(
                    kubectl,
                    f"schedule repair {name} --from {iso(min(before[name]))} --include missed --yes",
                )

        have_an_outage(kubectl, app)
        app.run_template_sync("fix").result_sync(timeout=pools.WAIT)
        before = for_each_schedule(lambda name: history(kubectl, name))
        total = sum(map(len, before.values()))
        backfilled = {
            name: list(before[name])[-2:-1] if name in BACKFILLED else [] for name in FAILING_STEPS
        }
        for_each_schedule(recover)
        wait_until(lambda: count(app, "completed") >= total // 2, "half of the ticks are done", 600)
        assert count(app, "completed") < total
        kill_container(kubectl)
        wait_until(
            lambda: kubectl.get(POD)["status"]["containerStatuses"][0]["restartCount"],
            "the broker restarts",
        )
        kubectl.wait("--for=condition=Ready", POD)
        wait_until(lambda: count(app, "completed") == total, "every tick is done", 600)
        after = for_each_schedule(lambda name: history(kubectl, name))
        journal = app.run_template_sync("read").result_sync(timeout=pools.WAIT)["read"]
    events = {name: [] for name in FAILING_STEPS}
    for name, tick, step_name, event in map(str.split, journal.split(",")):
        events[name].append((round(datetime.fromisoformat(tick).timestamp()), step_name, event))
    assert events == {
        name: expected_events(name, before[name], backfilled[name]) for name in FAILING_STEPS
    }
    assert after == {name: dict.fromkeys(before[name], "completed") for name in FAILING_STEPS}
