"""A local pod waits for the terminating pods that it follows."""

import asyncio

import pytest

from anvilmq import testing
from anvilmq_local import stopping
from anvilmq_local.runner import Runner
from tests.support.manifests import step, template, write


class SlowToStop:
    """Stands in for a container engine. Its first pod hangs, and then ignores SIGTERM for 40s."""

    def __init__(self):
        self.events = []
        self.clock = None

    def runner(self, app, bundle, stubs, clock, **options):
        self.clock = clock
        return Runner(app, bundle, stubs, clock, containers=self, **options)

    async def run(self, output, workspace, timeout_s):
        name = output.pod["spec"]["containers"][0]["command"][-1]
        is_first = name == "hang" and "hang" not in self.events
        self.events.append(name)
        if is_first:
            try:
                await self.clock.sleep(10_000)
            except asyncio.CancelledError:
                await self.clock.sleep(40)
                self.events.append("terminated")
                raise
        output.simulate_success(None)


def hanging(**job):
    return step("a", "hang", job={"attemptTimeoutSeconds": 45, **job})


@pytest.mark.parametrize(
    ("manifest", "expected"),
    [
        (template(hanging(maxAttempts=2)), ["hang", "terminated", "hang"]),
        (template(hanging(), **{"finally": [step("b", "tidy")]}), ["hang", "terminated", "tidy"]),
        (
            template(hanging(), step("b", "undo", dependsOn=["a"], runIf="Failed")),
            ["hang", "terminated", "undo"],
        ),
        (
            template(hanging(), step("b", "other", job={"delaySeconds": 70})),
            ["hang", "other", "terminated"],
        ),
    ],
    ids=["retry", "clean-up", "dependent", "unrelated"],
)
async def test_pod_waits_only_for_a_timed_out_pod_that_it_follows(
    tmp_path, monkeypatch, manifest, expected
):
    engine = SlowToStop()
    monkeypatch.setattr("anvilmq._testing.manifests.Runner", engine.runner)
    async with testing.env(manifests=[write(tmp_path, manifest)]) as env:
        await env.app.run_template("pipeline")
        await env.advance("2m")
    assert engine.events == expected


@pytest.mark.parametrize(
    ("selector", "is_match"),
    [
        ("job=1", True),
        ("job=2", False),
        ("job in (0,1)", True),
        ("job in (10)", False),
        ("slot,slot!=b", True),
        ("slot,slot!=a", False),
        ("other,other!=a", False),
    ],
)
def test_selector(selector, is_match):
    assert stopping.matches(selector, {"job": "1", "slot": "a"}) is is_match
