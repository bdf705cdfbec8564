"""An Application from deploy/argocd/applications.yaml whose source is a local Git repository."""

import os

import yaml

from tests.e2e.kubernetes.waiting import wait_until
from tools.cluster.commands import run
from tools.cluster.settings import ROOT

EXAMPLES = ROOT / "deploy/argocd"
REFRESH = "argocd.argoproj.io/refresh"


class Application:
    def __init__(
        self,
        argocd,
        name,
        repository,
        namespace,
        rename="",
        source=EXAMPLES / "applications.yaml",
        *,
        heals=False,
    ):
        examples = yaml.safe_load_all(source.read_text())
        (self.manifest,) = [example for example in examples if example["metadata"]["name"] == name]
        name = rename or name
        self.manifest["metadata"] |= {"name": name, "namespace": argocd.namespace}
        self.spec = self.manifest["spec"]
        self.spec["source"]["repoURL"] = repository.as_uri()
        self.spec["destination"]["namespace"] = namespace
        # Argo CD can start a needless self-heal from its stale cache, which overwrites the result
        # of the last sync. Without self-healing, a real difference also remains visible as
        # OutOfSync.
        self.spec["syncPolicy"]["automated"]["selfHeal"] = heals
        self.directory = repository / self.spec["source"]["path"]
        self.directory.mkdir(parents=True)
        self._argocd = argocd
        self._repository = repository
        self._resource = f"applications.argoproj.io/{name}"
        self._git("init", "--initial-branch=main")

    def commit(self):
        """Commit the source directory, apply the Application and notify Argo CD as a webhook
        would.
        """
        self._git("add", "--all")
        self._git("commit", "--allow-empty", "--message=Update the manifests")
        self._argocd.apply(self.manifest)
        self.refresh()

    def revert(self):
        """Revert the latest commit, and notify Argo CD."""
        self._git("revert", "--no-edit", "HEAD")
        self.refresh()

    def refresh(self):
        """Make Argo CD compare the latest commit with the cluster, and wait for the comparison."""
        revision = self._git("rev-parse", "HEAD").strip()
        self._argocd("annotate", "--overwrite", self._resource, f"{REFRESH}=normal")

        def is_compared():
            live = self._argocd.get(self._resource)
            return (
                REFRESH not in live["metadata"]["annotations"]
                and live["status"]["sync"].get("revision") == revision
            )

        wait_until(is_compared, f"Argo CD has compared commit {revision}")

    def sync(self, *, force_replace=False):
        """Start a sync of every resource, as the Sync button does, with its Force and Replace."""
        options = {
            "prune": True,
            "syncOptions": self.spec["syncPolicy"]["syncOptions"],
            "syncStrategy": {"hook": {}},
        }
        if force_replace:
            options["syncOptions"] = [*options["syncOptions"], "Replace=true"]
            options["syncStrategy"] = {"hook": {"force": True}}
        self._argocd.patch(self._resource, {"operation": {"sync": options}})

    def terminate_sync(self):
        """Stop the current sync, as the Terminate button does."""
        self._argocd.patch(self._resource, {"status": {"operationState": {"phase": "Terminating"}}})

    def forget_last_sync(self):
        """Clear the last sync's state, or the controller can take a hook's earlier result for its
        new one.
        """
        self._argocd.patch(self._resource, {"status": {"operationState": None}})

    def wait_for(self, sync, health):
        """Wait until the Application has these states and no sync is in progress."""

        def has_states():
            live = self._argocd.get(self._resource)
            states = live["status"]["sync"]["status"], live["status"]["health"]["status"]
            return "operation" not in live and states == (sync, health)

        wait_until(has_states, f"the Application is {sync} and {health}", timeout=240)

    def resources(self):
        """Return Argo CD's status for each resource, keyed by kind/name."""
        return _by_reference(self._argocd.get(self._resource)["status"]["resources"])

    def last_sync(self):
        return self._argocd.get(self._resource)["status"]["operationState"]

    def sync_results(self):
        """Return the result of the last sync for each resource, keyed by kind/name."""
        return _by_reference(self.last_sync()["syncResult"]["resources"])

    def delete(self, *, cascade=False, wait=True):
        if cascade:
            finalizers = ["resources-finalizer.argocd.argoproj.io"]
            self._argocd.patch(self._resource, {"metadata": {"finalizers": finalizers}})
        self._argocd("delete", self._resource, "--ignore-not-found", f"--wait={str(wait).lower()}")

    def _git(self, *arguments):
        identity = ("-c", "user.name=Test", "-c", "user.email=test@example.com")
        return run(
            "git", "-C", self._repository, *identity, *arguments, env={"PATH": os.environ["PATH"]}
        )


def _by_reference(entries):
    return {f"{entry['kind'].lower()}/{entry['name']}": entry for entry in entries}
