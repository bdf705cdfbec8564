"""A recreated FlowRun follows its policy, whether Argo CD, kubectl or Helm applies it.

Every step reports to a server on the test machine, whose ledger outlives the namespace.
"""

import copy
from collections import Counter

import pytest
import yaml

from tests.e2e.kubernetes import database, plugin, resources
from tests.e2e.kubernetes.argocd.sites import BACKUP_SECRET, Bucket, delete_namespace
from tests.e2e.kubernetes.backups import back_up
from tests.e2e.kubernetes.conftest import temporary_namespace
from tests.e2e.kubernetes.receiver import Receiver
from tests.e2e.kubernetes.resources import BROKER, resource
from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster import chart
from tools.cluster.commands import progress, run

pytestmark = [
    pytest.mark.argocd,
    pytest.mark.deployed,
    pytest.mark.thorough,
    pytest.mark.timeout(1800),
]

WAIT_S = 400
POLICY = "anvilmq.io/recreate-policy"


class Plain:
    """Applies the manifests with kubectl."""

    is_recognized = False
    """Whether the operator records this tool's FlowRuns even if they have no policy."""

    def __init__(self, kubectl, directory):
        self.kubectl = kubectl
        self._file = directory / "templates/manifests.yaml"
        self._file.parent.mkdir()

    def sync(self, manifests):
        self._file.write_text(yaml.safe_dump_all(manifests))
        self.install()

    def install(self):
        self.kubectl("apply", f"--filename={self._file}")

    def uninstall(self):
        self.kubectl("delete", f"--filename={self._file}", timeout=WAIT_S)

    def replace(self):
        self.kubectl("replace", "--force", f"--filename={self._file}", timeout=WAIT_S)

    def abandon(self):
        """Stop managing the resources, without deleting them."""


class Helm(Plain):
    is_recognized = True

    def __init__(self, kubectl, directory):
        super().__init__(kubectl, directory)
        self._chart = directory
        (directory / "Chart.yaml").write_text("{apiVersion: v2, name: shop, version: 1.0.0}")

    def install(self):
        self._helm("upgrade", "--install", "shop", self._chart)

    def uninstall(self):
        self._helm("uninstall", "shop", "--wait")

    def _helm(self, *arguments):
        run("helm", *arguments, f"--namespace={self.kubectl.namespace}", timeout=WAIT_S)


class ArgoCd:
    is_recognized = True

    def __init__(self, site, argocd):
        self.kubectl = site.kubectl
        self._app = site.app
        self._argocd = argocd

    def sync(self, manifests):
        (self._app.directory / "manifests.yaml").write_text(yaml.safe_dump_all(manifests))
        self._app.commit()

    def install(self):
        self._argocd.apply(self._app.manifest)

    def uninstall(self):
        self._app.delete(cascade=True)

    def replace(self):
        self._app.sync(force_replace=True)

    def abandon(self):
        self._app.delete()


class Shop:
    """The repository, and the ledger of what its FlowRuns have done."""

    def __init__(self, tool, receiver, storage):
        """`storage` has the Broker and everything that it needs."""
        self.tool = tool
        self.kubectl = tool.kubectl
        self._receiver = receiver
        for manifest in storage:
            manifest["metadata"]["annotations"] = {"argocd.argoproj.io/sync-wave": "-1"}
        self._manifests = list(storage)
        self._expected = Counter()
        self._payout = ""
        self._add("refund", "KeepOutcome", [self._step("refund")])
        self._add("migration", "RunAgain", [self._step("migration")])
        self._add("report", None, [self._step("report")])
        self._expected.update(["refund", "migration", "report"])

    def _step(self, effect, **fields):
        job = {"http": {"url": self._receiver.url(f"/{effect}")}}
        return {"name": effect, "job": job} | fields

    def _add(self, name, policy, steps):
        flow_run = resources.run(name, templateRef={"name": name})
        if policy:
            flow_run["metadata"]["annotations"] = {POLICY: policy}
        self._manifests += [resource("FlowTemplate", name, {"steps": steps}), flow_run]

    def sync(self):
        self.tool.sync(self._manifests)

    def add_schedule(self):
        self._manifests.append(resources.scheduler("digest"))

    def start_payout(self, name):
        """Commit a payout, and wait until it is half finished and the other runs have succeeded."""
        self._payout = name
        steps = [
            self._step(f"debit-{name}"),
            {"name": "approve", "dependsOn": [f"debit-{name}"], "signal": {"timeoutSeconds": 3600}},
            self._step(f"credit-{name}", dependsOn=["approve"]),
        ]
        self._add(name, "KeepOutcome", steps)
        self.sync()
        self._expected[f"debit-{name}"] += 1
        wait_until(lambda: "approve" in self._outcome(name).get("message", ""), "a debit", WAIT_S)
        self._check_ledger()

    def finish_payout(self):
        """Follow the advice of a cancelled payout, and approve it."""
        name = self._payout
        wait_until(
            lambda: any(
                word in self._outcome(name).get("message", "") for word in ("approve", "retry")
            ),
            "the payout shows the state of its flow",
            WAIT_S,
        )
        outcome = self._outcome(name)
        if outcome["reason"] == "Cancelled":
            command = outcome["message"].split("`")[1]
            progress(f"Running {command}")
            plugin.anvilmq(self.kubectl, command.removeprefix("kubectl anvilmq "))
        plugin.anvilmq(self.kubectl, f"flow approve {name} approve")
        self._expected[f"credit-{name}"] += 1
        self._wait_for_success(name)

    def survive(self, disaster):
        """Let a function recreate every FlowRun, and check that only the right work repeats."""
        progress(f"Recreating the FlowRuns: {disaster.__name__}")
        names = [one["metadata"]["name"] for one in self._manifests if one["kind"] == "FlowRun"]
        old_uids = set(self._uids())
        disaster()
        wait_until(
            lambda: len(set(self._uids()) - old_uids) == len(names), "all FlowRuns are new", WAIT_S
        )
        self.kubectl.wait("--for=condition=Ready", BROKER, timeout=WAIT_S)
        self.finish_payout()
        self._expected.update(["migration", "report"])
        if self.tool.is_recognized:
            self._repeat_report_on_request()
        self._check_ledger()
        assert "recorded outcome of an earlier FlowRun" in self._outcome("refund")["message"]

    def _repeat_report_on_request(self):
        wait_until(
            lambda: self._outcome("report").get("reason") == "RecreatePolicyRequired",
            "the report waits for a policy",
            WAIT_S,
        )
        assert self._ledger()["report"] == self._expected["report"] - 1
        self.kubectl("annotate", "flowrun/report", f"{POLICY}=RunAgain")

    def _ledger(self):
        return Counter(request.path[1:] for request in list(self._receiver.requests))

    def _uids(self):
        return [one["metadata"]["uid"] for one in self.kubectl.list("flowruns")]

    def _outcome(self, name):
        for one in self.kubectl.list("flowruns"):
            if one["metadata"]["name"] == name:
                conditions = one.get("status", {}).get("conditions", [])
                return next((item for item in conditions if item["type"] == "Succeeded"), {})
        return {}

    def _wait_for_success(self, name):
        wait_until(lambda: self._outcome(name).get("status") == "True", f"{name} succeeds", WAIT_S)

    def _check_ledger(self):
        for name in ("refund", "migration", "report"):
            self._wait_for_success(name)
        ledger = self._ledger()
        progress(f"The ledger has {dict(ledger)}")
        assert ledger == self._expected

    def lose_namespace(self):
        """Delete the namespace as if its cluster were lost, and create an empty one."""
        self.tool.abandon()
        delete_namespace(self.kubectl)
        chart.create_namespace(self.kubectl.namespace)


@pytest.fixture(params=["argocd", "kubectl", "helm"])
def tool(request, cluster, pytestconfig, tmp_path):
    if request.param == "argocd":
        yield ArgoCd(request.getfixturevalue("site"), request.getfixturevalue("argocd"))
        return
    directory = tmp_path / "chart"
    directory.mkdir()
    with temporary_namespace(pytestconfig) as kubectl:
        yield {"kubectl": Plain, "helm": Helm}[request.param](kubectl, directory)


def test_policies_hold_through_a_reinstallation_a_replacement_and_a_restore(tool, tmp_path):
    bucket = Bucket(tmp_path)
    broker = resources.broker(backup={"s3": bucket.location, "restoreFrom": "auto"})
    with bucket.served(), Receiver() as receiver:
        shop = Shop(tool, receiver, [copy.deepcopy(BACKUP_SECRET), broker])

        def reinstall():
            tool.uninstall()
            tool.install()

        def rebuild_from_backup():
            back_up(tool.kubectl)
            shop.lose_namespace()
            tool.install()
            tool.kubectl.wait("--for=create", "flowrun/refund", timeout=WAIT_S)
            tool.kubectl.wait("--for=condition=Succeeded", "flowrun/refund", timeout=WAIT_S)
            with plugin.start(tool.kubectl, "admin resume --timeout 60s") as process:
                _, preview = process.communicate()
            assert "will not run: " in preview
            assert "refund (completed at " in preview

        shop.start_payout("first")
        shop.survive(reinstall)
        if not isinstance(tool, Helm):  # Helm's replacement keeps each resource's UID.
            shop.start_payout("second")
            shop.survive(tool.replace)
        shop.start_payout("third")
        shop.survive(rebuild_from_backup)


def test_policies_and_a_schedule_hold_on_a_postgresql_database_that_outlives_its_namespace(tool):
    kubectl = tool.kubectl
    broker = resources.broker(storage={"postgres": database.expose(kubectl)})
    secrets = copy.deepcopy([database.CA_SECRET, database.url_secret()])
    with Receiver() as receiver:
        shop = Shop(tool, receiver, [*secrets, broker])
        shop.add_schedule()

        def rebuild():
            kubectl.wait("--for=condition=Ready", "jobscheduler/digest", timeout=WAIT_S)
            shop.lose_namespace()
            database.expose(kubectl)
            # The Broker comes first, so that a resync finds the scheduler without its resource.
            tool.sync([*secrets, broker])
            wait_until(is_waiting, "the scheduler waits for its resource", WAIT_S)
            shop.sync()

        def is_waiting():
            with plugin.start(kubectl, "doctor --timeout 60s") as process:
                report, _ = process.communicate()
            return "JobScheduler digest is waiting for its resource" in report

        shop.start_payout("first")
        shop.survive(rebuild)
        kubectl.wait("--for=condition=Ready", "jobscheduler/digest", timeout=WAIT_S)
        assert not is_waiting()
