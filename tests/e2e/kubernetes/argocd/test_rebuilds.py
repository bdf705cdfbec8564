"""A namespace that Argo CD rebuilds from Git continues where its backup was made.

Every step reports to a server on the test machine, whose ledger outlives the namespace.
"""

import time
from collections import Counter
from datetime import datetime

import pytest

from anvilmq import errors
from anvilmq_proto.v1 import job_service_pb2, scheduler_service_pb2, system_service_pb2
from anvilmq_proto.v1.scheduler_service_pb2 import (
    TICK_OUTCOME_COMPLETED,
    TICK_OUTCOME_FAILED,
    TICK_OUTCOME_UNFINISHED,
    TICK_OUTCOME_UNKNOWN,
)
from tests.e2e.kubernetes import plugin, pools, resources
from tests.e2e.kubernetes.argocd.sites import delete_namespace
from tests.e2e.kubernetes.backups import back_up
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.resources import BROKER, resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import examples, images
from tools.cluster.commands import progress

pytestmark = [
    pytest.mark.argocd,
    pytest.mark.deployed,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

EVERY_S = 30
WAIT_S = 400
RESYNC_S = 60
WAVES = {"Broker": -1, "Queue": 2, "FlowTemplate": 2, "Job": 3, "JobScheduler": 4, "FlowRun": 5}
REPORT = """
import http.client, os, sys, time
address, *paths = sys.argv[1:]
def post(path):
    connection = http.client.HTTPConnection(address)
    connection.request("POST", path.format(tick=os.environ.get("ANVILMQ_JOB_TICK_AT")))
    return connection.getresponse().status == 200
for path in paths:
    if path.startswith("/workspace/"):
        open(path, "x" if "extract" in paths[-1] else "r").close()
    while not path.startswith("/workspace/") and not post(path):
        time.sleep(1)
"""


def kept_run(name):
    run = resources.run(name, templateRef={"name": name})
    run["metadata"]["annotations"] = {"anvilmq.io/recreate-policy": "KeepOutcome"}
    return run


class Shop:
    """The repository's manifests, and the ledger of what they have done."""

    def __init__(self, site, receiver, layout):
        self.site = site
        self.kubectl = site.kubectl
        self._receiver = receiver
        self._layout = layout

    def effects(self):
        """Count the reports of each piece of work."""
        paths = [request.path for request in list(self._receiver.requests)]
        return Counter(path.removeprefix("/done/") for path in paths if path.startswith("/done/"))

    def close_gate(self, name):
        self._receiver.redirects[f"/gate/{name}"] = "/closed"

    def open_gate(self, name):
        del self._receiver.redirects[f"/gate/{name}"]

    def wait_for_arrival(self, name):
        """Wait until a pod asks at a closed gate."""
        seen = len(self._receiver.requests)

        def has_arrived():
            return f"/gate/{name}" in [one.path for one in self._receiver.requests[seen:]]

        wait_until(has_arrived, f"a pod is waiting at the gate {name}", WAIT_S)

    def wait_for_effect(self, prefix):
        def has_effect():
            return any(effect.startswith(prefix) for effect in self.effects())

        wait_until(has_effect, f"the ledger has {prefix}", WAIT_S)

    def commit(self, *, has_payout, is_paused=True):
        payout = [kept_run("payout")] if has_payout else []
        hook = resources.run("smoke-test", templateRef={"name": "smoke-test"})
        hook["metadata"]["annotations"] = {"argocd.argoproj.io/hook": "PostSync"}
        manifests = [
            resources.broker(backup={"s3": self.site.bucket.location, "restoreFrom": "auto"}),
            resources.queue("cronjob-digest", paused=is_paused),
            resources.queue("flowtemplate-migration", retention={"completedSeconds": 1}),
            *self._templates(),
            *self._schedulers(is_suspended=has_payout),
            kept_run("migration"),
            *payout,
        ]
        if self._layout == "late wave":
            manifests.append(self._slow_wave())
        if self._layout != "no waves":
            for manifest in manifests:
                wave = str(WAVES[manifest["kind"]])
                annotations = manifest["metadata"].setdefault("annotations", {})
                annotations["argocd.argoproj.io/sync-wave"] = wave
        self.site.commit(*manifests, hook)

    def _templates(self):
        migration = [{"name": "migrate", "job": self._request("migration")}]
        payout = [
            {"name": "debit", "job": self._request("debit")},
            {
                "name": "credit",
                "dependsOn": ["debit"],
                "job": self._pod("/gate/credit", "/done/credit") | {"maxAttempts": 1},
            },
            {"name": "receipt", "dependsOn": ["credit"], "job": self._request("receipt")},
        ]
        pipeline = [
            {"name": "extract", "job": self._pod("/workspace/rows", "/done/extract/{tick}")},
            {
                "name": "publish",
                "dependsOn": ["extract"],
                "job": self._pod("/workspace/rows", "/done/publish/{tick}"),
            },
        ]
        smoke_test = [{"name": "check", "job": self._request("hook")}]
        return [
            resource("FlowTemplate", "migration", {"steps": migration}),
            resource("FlowTemplate", "payout", {"steps": payout}),
            resource("FlowTemplate", "pipeline", {"steps": pipeline, "workspace": {"size": "1Gi"}}),
            resource("FlowTemplate", "smoke-test", {"steps": smoke_test}),
        ]

    def _schedulers(self, *, is_suspended):
        harmful = {"everySeconds": 5, "jobTemplate": self._request("harm"), "suspend": is_suspended}
        pipeline = {"everySeconds": EVERY_S, "flow": {"templateRef": {"name": "pipeline"}}}
        return [
            resource("JobScheduler", "harmful", harmful),
            resource("JobScheduler", "pipeline", pipeline),
            resources.scheduler("digest", jobTemplate=self._request("digest")),
        ]

    def _slow_wave(self):
        pod = self._pod("/gate/wave")["pod"]
        pod["spec"]["restartPolicy"] = "Never"
        metadata = {"name": "slow-wave"}
        return {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": metadata,
            "spec": {"template": pod},
        }

    def _request(self, effect):
        return {"http": {"url": self._receiver.url(f"/done/{effect}")}}

    def _pod(self, *paths):
        address = f"{self._receiver.host}:{self._receiver.port}"
        main = {
            "name": "main",
            "image": images.IMAGE,
            "command": ["python3", "-c", REPORT, address, *paths],
            "securityContext": examples.RESTRICTED,
        }
        spec = {"securityContext": {"fsGroup": 65532}, "terminationGracePeriodSeconds": 1}
        return {"pod": {"spec": spec | {"containers": [main]}}}

    def call(self, response_type, request):
        with pools.connected(self.kubectl) as app:
            return app.client.call(response_type, request, timeout_s=60).result()

    def outcomes(self, scheduler, every_s):
        """Return the outcome of each tick, by its time in milliseconds."""
        request = scheduler_service_pb2.ListTicksRequest(name=scheduler, page_size=1000)
        ticks = self.call(scheduler_service_pb2.ListTicksResponse, request).ticks
        return {
            tick.at_ms + number * every_s * 1_000: tick.outcome
            for tick in ticks
            for number in range(max(tick.count, 1))
        }

    def has_job(self, job_id):
        try:
            self.call(job_service_pb2.GetJobResponse, job_service_pb2.GetJobRequest(job_id=job_id))
        except errors.NotFound:
            return False
        return True


def reach_the_backup(shop):
    """Finish the migration, the hook and a tick, and leave a payout and a digest unfinished."""
    shop.commit(has_payout=False)
    shop.wait_for_effect("hook")
    shop.wait_for_effect("harm")
    shop.site.app.wait_for("Synced", "Healthy")
    shop.close_gate("credit")
    shop.commit(has_payout=True)
    shop.wait_for_arrival("credit")
    plugin.anvilmq(shop.kubectl, "schedule run digest")
    flow_id = shop.kubectl.get("flowrun/migration")["status"]["flowId"]
    wait_until(lambda: not shop.has_job(flow_id), "the migration's flow has expired", WAIT_S)
    wait_until(
        lambda: TICK_OUTCOME_COMPLETED in shop.outcomes("pipeline", EVERY_S).values(),
        "a tick of the pipeline has completed",
        WAIT_S,
    )


def rebuild(shop, argocd, layout):
    """Delete the namespace, let Argo CD create it again, and resume its broker."""
    kubectl = shop.kubectl
    # A tick must fall due between the backup and the restore, however quickly the namespace goes.
    absent_until = time.monotonic() + EVERY_S
    shop.site.app.delete()
    delete_namespace(kubectl)
    time.sleep(max(0, absent_until - time.monotonic()))
    shop.close_gate("wave")
    argocd.apply(shop.site.app.manifest)
    wait_until(lambda: kubectl.exists(BROKER), "Argo CD has created the Broker", WAIT_S)
    kubectl.wait("--for=jsonpath={.status.reason}=RestoreHeld", BROKER, timeout=WAIT_S)
    if layout == "late wave":
        shop.wait_for_arrival("wave")
    else:
        wait_until(lambda: kubectl.exists("flowrun/payout"), "the last wave has arrived", WAIT_S)
    plugin.anvilmq(kubectl, "admin resume")
    shop.wait_for_arrival("credit")
    shop.open_gate("credit")
    shop.wait_for_effect("receipt")
    if layout == "late wave":
        time.sleep(RESYNC_S)  # A resync must leave the waiting definitions alone.
        assert not kubectl.exists("jobscheduler/pipeline")
        shop.open_gate("wave")
    wait_until(lambda: shop.effects()["hook"] > 1, "the hook has run again", WAIT_S)
    shop.site.app.wait_for("Synced", "Healthy")


def check_ticks(shop, finished):
    """Check the pipeline's history and ledger. `finished` are the completed ticks of the backup."""
    request = system_service_pb2.GetServerInfoRequest()
    info = shop.call(system_service_pb2.GetServerInfoResponse, request)
    backup_ms, restore_ms = info.restore_origin.backup_at_ms, info.restore_origin.restored_at_ms

    def read_settled():
        outcomes = shop.outcomes("pipeline", EVERY_S)
        earlier = {at: outcome for at, outcome in outcomes.items() if at <= info.now_at_ms}
        has_continued = any(
            outcomes[at] == TICK_OUTCOME_COMPLETED for at in outcomes.keys() - earlier
        )
        return has_continued and TICK_OUTCOME_UNFINISHED not in earlier.values() and earlier

    outcomes = wait_until(read_settled, "the pipeline has caught up and continued", WAIT_S)
    assert sorted(outcomes) == list(range(min(finished), info.now_at_ms + 1, EVERY_S * 1_000))
    unknown = {at for at, outcome in outcomes.items() if outcome == TICK_OUTCOME_UNKNOWN}
    assert unknown == {at for at in outcomes if backup_ms < at <= restore_ms}
    assert unknown

    runs = Counter()
    for effect, count in shop.effects().items():
        step, _, tick = effect.partition("/")
        if tick:
            runs[step, int(datetime.fromisoformat(tick).timestamp() * 1_000)] = count
    for at, outcome in outcomes.items():
        counts = runs["extract", at], runs["publish", at]
        if at <= backup_ms and at not in finished:
            # The run was unfinished at the backup, and may have lost its workspace.
            assert outcome in (TICK_OUTCOME_COMPLETED, TICK_OUTCOME_FAILED)
        elif outcome == TICK_OUTCOME_COMPLETED:
            assert counts == (1, 1)
        else:
            assert outcome != TICK_OUTCOME_FAILED
            assert max(counts) <= 1


@pytest.mark.parametrize("layout", ["no waves", "waves", "late wave"])
def test_rebuilt_namespace_repeats_only_its_hook_and_finishes_its_work(site, argocd, layout):
    with site.bucket.served(), Receiver() as receiver:
        shop = Shop(site, receiver, layout)
        reach_the_backup(shop)
        outcomes = shop.outcomes("pipeline", EVERY_S)
        finished = {at for at, outcome in outcomes.items() if outcome == TICK_OUTCOME_COMPLETED}
        harmful_ticks = shop.outcomes("harmful", 5)
        back_up(shop.kubectl)
        before = shop.effects()

        progress(f"Rebuilding the namespace with {layout}")
        rebuild(shop, argocd, layout)

        check_ticks(shop, finished)
        effects = shop.effects()
        once = {name: effects[name] for name in ("migration", "debit", "credit", "receipt")}
        assert once == {"migration": 1, "debit": 1, "credit": 1, "receipt": 1}
        assert effects["harm"] == before["harm"]
        assert shop.outcomes("harmful", 5).keys() >= harmful_ticks.keys()
        for name in ("migration", "payout"):
            assert shop.kubectl.condition(f"flowrun/{name}", "Succeeded")["status"] == "True"

        assert effects["digest"] == 0
        shop.commit(has_payout=True, is_paused=False)
        shop.wait_for_effect("digest")
        assert shop.effects()["digest"] == 1
