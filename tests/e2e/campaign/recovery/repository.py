"""Generates the manifests of a history. A pod's position starts with the name of its FlowRun."""

import enum
from dataclasses import dataclass

from tests.e2e.campaign.manifests import Scheduler, Step, Template
from tests.e2e.kubernetes import resources

_JOB = {
    "maxAttempts": 3,
    "backoff": {"type": "Fixed", "delaySeconds": 1},
    "leaseSeconds": 10,
    "maxStalled": 10,
}


class Origin(enum.Enum):
    """How a FlowRun gets into the cluster."""

    GIT = "Git"
    KEPT = "Git, with the policy KeepOutcome"
    AGAIN = "Git, with the policy RunAgain"
    HOOK = "a hook"
    KUBECTL = "kubectl"


_ANNOTATIONS = {
    Origin.KEPT: {"anvilmq.io/recreate-policy": "KeepOutcome"},
    Origin.AGAIN: {"anvilmq.io/recreate-policy": "RunAgain"},
    Origin.HOOK: {"argocd.argoproj.io/hook": "PostSync"},
}


@dataclass
class Run:
    """A FlowRun. `created_at` is the time at which it was first applied."""

    name: str
    template: Template
    origin: Origin
    created_at: float
    deletion_policy: str = "Cancel"

    def manifest(self):
        spec = {"templateRef": {"name": self.template.name}, "params": {"position": self.name}}
        spec["deletionPolicy"] = self.deletion_policy
        manifest = resources.resource("FlowRun", self.name, spec)
        manifest["metadata"]["annotations"] = dict(_ANNOTATIONS.get(self.origin, {}))
        return manifest


class Repository:
    """The resources of a namespace. All but the FlowRuns that came from kubectl are in Git."""

    def __init__(self, random, namespace):
        self._namespace = namespace
        migration = Template("migration", namespace, {}, [Step("s0", {}, _JOB)])
        self.templates = [migration, _payout(random, namespace, migration)]
        self.schedulers = [
            Scheduler("billing", namespace, _schedule(random, 5), job=_JOB),
            Scheduler("nightly", namespace, _schedule(random, 20), random.choice(self.templates)),
        ]
        self.runs = []

    def manifests(self):
        """Return the manifests that are in Git, each after those that it uses."""
        items = (*self.templates, *self.schedulers, *self.runs_in_git())
        others = [item.manifest() for item in items]
        return [self.tracked(manifest) for manifest in (resources.broker(), *others)]

    def runs_in_git(self):
        return [run for run in self.runs if run.origin is not Origin.KUBECTL]

    def tracked(self, manifest):
        """Add the annotation by which Argo CD recognizes its resources."""
        metadata = manifest["metadata"]
        identity = f"shop:anvilmq.io/{manifest['kind']}:{self._namespace}/{metadata['name']}"
        metadata.setdefault("annotations", {})["argocd.argoproj.io/tracking-id"] = identity
        return manifest


def positions(template, prefix):
    """Yield the position of each pod that a run of the template needs."""
    for step in template.steps:
        suffixes = [f".{item}" for item in step.fields.get("forEach", ())] or [""]
        for suffix in suffixes:
            position = f"{prefix}/{step.name}{suffix}"
            if step.nested:
                yield from positions(step.nested, f"{position}/{step.nested.name}")
            else:
                yield position


def _payout(random, node, inner):
    template = Template("payout", node, {"updatePolicy": random.choice(["AllRuns", "NewRuns"])})
    if random.random() < 0.3:
        template.fields["concurrency"] = {"limit": 2}
    template.steps.append(Step("s0", {}, _JOB))
    fields = {"dependsOn": ["s0"]}
    if random.random() < 0.3:
        fields["forEach"] = [0, 1]
    if random.random() < 0.3:
        template.steps.append(Step("s1", fields, nested=inner))
    else:
        template.steps.append(Step("s1", fields, _JOB))
    return template


def _schedule(random, seconds):
    return {
        "everySeconds": seconds,
        "concurrencyPolicy": random.choice(["Allow", "Allow", "Forbid"]),
        "catchUpPolicy": random.choice(["Latest", "Latest", "All"]),
        "suspend": False,
    }
