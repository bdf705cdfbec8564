"""One commit adds a diamond of schedules, and another reverses one of its dependencies."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from tests.e2e.kubernetes import pools, resources
from tests.e2e.kubernetes.waiting import wait_until
from tests.support.rules import rule

pytestmark = [pytest.mark.argocd, pytest.mark.deployed, pytest.mark.thorough]

WAIT_S = 300
# Each scheduler is listed, and synced in a wave, before the ones that it waits for.
DIAMOND = {"publish": ["sales", "stock"], "sales": ["import"], "stock": ["import"], "import": []}
WAVES = {"publish": 1, "sales": 2, "stock": 2, "import": 3}
# In one wave, `import` is applied first, and so closes a cycle until `stock` has been applied.
REVERSED = {"import": ["stock"], "publish": ["sales", "stock"], "sales": ["import"], "stock": []}


def commit(site, dependencies, zone, waves, **timing):
    manifests = []
    for name, after in dependencies.items():
        # A pod takes long enough for a dependent that started with it to be seen.
        pod = {"spec": {"containers": [pools.container("sleep 5")]}}
        spec = {"timeZone": zone.key, "jobTemplate": {"pod": pod}, **timing}
        if after:
            spec["after"] = [{"scheduler": other} for other in after]
        manifest = resources.resource("JobScheduler", name, spec)
        wave = str(waves.get(name, 1))
        manifest["metadata"]["annotations"] = {"argocd.argoproj.io/sync-wave": wave}
        manifests.append(manifest)
    site.commit(resources.broker(), *manifests)

    def is_applied():
        with pools.connected(site.kubectl) as app:
            stored = {one.name: sorted(one.after) for one in app.schedules_sync()}
        return stored == dependencies

    names = [f"jobscheduler/{name}" for name in dependencies]
    for name in names:
        site.kubectl.wait("--for=create", name, timeout=WAIT_S)
    site.kubectl.wait("--for=condition=Ready", *names, timeout=WAIT_S)
    wait_until(is_applied, "the broker has the dependencies", WAIT_S)
    site.app.wait_for("Synced", "Healthy")


def assert_runs_in_order(site, dependencies, zone, waves, at):
    """Let every scheduler tick once at the same time, and compare the times of their runs."""
    cron = f"{at.second} {at.minute} {at.hour} * * *"
    commit(site, dependencies, zone, waves, schedule=cron)
    with pools.connected(site.kubectl) as app:

        def completed_ticks():
            ticks = {name: app.ticks_sync(name, at) for name in dependencies}
            if all(found and found[0].outcome == "completed" for found in ticks.values()):
                return {name: tick for name, [tick] in ticks.items()}
            return None

        ticks = wait_until(completed_ticks, "each scheduler's tick has completed", 2 * WAIT_S)
    for name, after in dependencies.items():
        for other in after:
            assert ticks[other].finished_at <= ticks[name].started_at, (name, other)


@rule("6.23")
@pytest.mark.timeout(1_800)
def test_commits_add_a_diamond_and_reverse_a_dependency(site):
    hour = datetime.now(UTC).hour
    # These zones are 24 hours apart, so the second commit brings a new date. It is not midnight in
    # either of them during the test.
    offset = next(one for one in (-12, -11, -10) if (hour + one) % 24 not in (22, 23))
    first_zone = ZoneInfo(f"Etc/GMT{-offset:+d}")
    second_zone = ZoneInfo(f"Etc/GMT{-offset - 24:+d}")
    site.commit(resources.broker())
    site.app.wait_for("Synced", "Healthy")

    at = datetime.now(first_zone).replace(microsecond=0) + timedelta(seconds=150)
    assert_runs_in_order(site, DIAMOND, first_zone, WAVES, at)

    at = datetime.now(second_zone).replace(microsecond=0) + timedelta(seconds=150)
    assert_runs_in_order(site, REVERSED, second_zone, {}, at)
