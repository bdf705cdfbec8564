"""Generates the templates and schedulers of a history.

Every pod has the variable POSITION, which names the steps and items that lead to it, such as
`outer/s1.0/inner/s0`. An edit never changes the steps of a template, so the checks can tell from
two positions whether one follows the other.
"""

from dataclasses import dataclass, field

from tests.e2e.kubernetes.resources import resource

PERMANENT_EXIT_CODE = 64
_REPOSITORY = "campaign.local/jobs"
_POLICY = {
    "apiVersion": "admissionregistration.k8s.io/v1",
    "kind": "ValidatingAdmissionPolicy",
    "metadata": {"name": "require-tag"},
    "spec": {
        "matchConstraints": {
            "resourceRules": [
                {
                    "apiGroups": [""],
                    "apiVersions": ["v1"],
                    "operations": ["CREATE"],
                    "resources": ["pods"],
                }
            ]
        },
        "validations": [{"expression": "object.spec.containers.all(c, c.image.contains(':'))"}],
    },
}
_BINDING = _POLICY | {
    "kind": "ValidatingAdmissionPolicyBinding",
    "spec": {"policyName": "require-tag", "validationActions": ["Deny"]},
}
CLUSTER_POLICY = [_POLICY, _BINDING]
"""Many clusters refuse an image without a tag. Every pod of the campaign has one."""


@dataclass
class Step:
    """A step. It is an approval unless it has a job or a nested template."""

    name: str
    fields: dict
    job: dict | None = None
    nested: Template | None = None
    is_cleanup: bool = False


@dataclass
class Template:
    """A FlowTemplate as its author last wrote it.

    Attributes:
        parameters: Its required parameters, apart from the position.
        arguments: The parameters that it passes to its nested template.
    """

    name: str
    node: str
    fields: dict
    steps: list[Step] = field(default_factory=list)
    has_image_parameter: bool = False
    release: int = 1
    parameters: list[str] = field(default_factory=list)
    arguments: list[str] = field(default_factory=list)

    @property
    def slot(self):
        """The name of the slots that its runs compete for, or None."""
        concurrency = self.fields.get("concurrency")
        return concurrency and concurrency.get("name", self.name)

    @property
    def nested(self):
        return next((step.nested for step in self.steps if step.nested), None)

    def step(self, name):
        return next(step for step in self.steps if step.name == name)

    def follows(self, later, earlier):
        """Return whether a step waits for another, directly or not."""
        if later.is_cleanup and not earlier.is_cleanup:
            return True
        dependencies = map(self.step, later.fields.get("dependsOn", ()))
        return any(step is earlier or self.follows(step, earlier) for step in dependencies)

    def manifest(self):
        parameters = [
            {"name": "position", "default": self.name},
            *({"name": name} for name in self.parameters),
        ]
        spec = self.fields | {"params": parameters}
        if self.has_image_parameter:
            parameters.append({"name": "image", "default": f"{_REPOSITORY}/step:{self.release}"})
            spec["allowedNames"] = {"images": [f"{_REPOSITORY}/*"]}
        for step in self.steps:
            spec.setdefault("finally" if step.is_cleanup else "steps", []).append(
                self._step_manifest(step)
            )
        return resource("FlowTemplate", self.name, spec)

    def _step_manifest(self, step):
        position = f"$(params.position)/{step.name}"
        if "forEach" in step.fields:
            position += ".$(item)"
        manifest = {"name": step.name, **step.fields}
        if step.nested:
            arguments = {"position": f"{position}/{step.nested.name}"} | dict.fromkeys(
                self.arguments, "x"
            )
            manifest["template"] = {"name": step.nested.name, "params": arguments}
        elif step.job:
            image = (
                "$(params.image)"
                if self.has_image_parameter
                else f"{_REPOSITORY}/step:{self.release}"
            )
            manifest["job"] = step.job | {"pod": _pod(self.node, image, position, step.job)}
        else:
            manifest["signal"] = {}
        return manifest


@dataclass
class Scheduler:
    """A JobScheduler that runs either a template or a pod of its own."""

    name: str
    node: str
    fields: dict
    template: Template | None = None
    job: dict | None = None
    arguments: list[str] = field(default_factory=list)

    @property
    def forbids_overlap(self):
        return self.fields["concurrencyPolicy"] != "Allow"

    def manifest(self):
        if self.template:
            arguments = {"position": self.template.name} | dict.fromkeys(self.arguments, "x")
            flow = {"templateRef": {"name": self.template.name}, "params": arguments}
            return resource("JobScheduler", self.name, self.fields | {"flow": flow})
        pod = _pod(self.node, f"{_REPOSITORY}/tick:1", self.name, self.job)
        return resource(
            "JobScheduler", self.name, self.fields | {"jobTemplate": self.job | {"pod": pod}}
        )


def generate(random, prefix, node):
    """Return templates and schedulers by name, each after those that it uses. The last one has its
    own pod.
    """
    inner = _template(random, f"{prefix}-inner", node, None)
    templates = [inner]
    for name in ("deploy", "report"):
        templates.append(_template(random, f"{prefix}-{name}", node, inner))
    hourly = Scheduler(
        f"{prefix}-hourly", node, _schedule(random, 14), template=random.choice(templates)
    )
    ticker = Scheduler(f"{prefix}-ticker", node, _schedule(random, 7), job=_job(random))
    return {definition.name: definition for definition in (*templates, hourly, ticker)}


def _template(random, name, node, inner):
    template = Template(name, node, {"updatePolicy": random.choice(["AllRuns", "NewRuns"])})
    template.has_image_parameter = random.random() < 0.3
    if random.random() < (0.8 if inner else 0.25):
        template.fields["concurrency"] = {"limit": random.choice([1, 1, 2])}
        if inner and random.random() < 0.6:
            template.fields["concurrency"]["name"] = "database"
    if random.random() < 0.2:
        template.fields["timeoutSeconds"] = random.randint(6, 15)
    if random.random() < 0.2:
        template.fields["workspace"] = {"size": "1Mi", "keepFailedSeconds": 5}
    first = []
    if inner and random.random() < 0.25:
        template.steps.append(Step("approve", {}))
        first = ["approve"]
    count = random.randint(2, 3) if inner else random.randint(1, 2)
    # The last step has a pod, so no run that is waiting for an approval can finish without its
    # template.
    nested_index = random.randrange(count - 1) if inner and random.random() < 0.6 else None
    for index in range(count):
        step = _step(random, f"s{index}", inner if index == nested_index else None)
        if index and random.random() < 0.85:
            step.fields["dependsOn"] = [f"s{random.choice([index - 1, random.randrange(index)])}"]
            step.fields["runIf"] = random.choice(["Succeeded", "Finished", "Finished", "Failed"])
        elif first:
            step.fields["dependsOn"] = first
        template.steps.append(step)
    if random.random() < 0.35:
        template.steps.append(Step("tidy", {}, _job(random), is_cleanup=True))
    return template


def _step(random, name, nested):
    fields = {}
    if random.random() < 0.25:
        fields["optional"] = True
    if random.random() < 0.25:
        fields["forEach"] = [0, 1]
        fields["parallelism"] = random.randint(1, 2)
        fields["maxFailures"] = random.randint(0, 2)
    return Step(name, fields, None if nested else _job(random), nested)


def _job(random):
    job = {
        "maxAttempts": random.choice([1, 1, 2]),
        "backoff": {"type": "Fixed", "delaySeconds": 1},
        "leaseSeconds": random.choice([2, 5]),
        "startTimeoutSeconds": 30,
        "permanentExitCodes": [PERMANENT_EXIT_CODE],
    }
    time_limit = random.choice([None, None, "activeDeadlineSeconds", "attemptTimeoutSeconds"])
    if time_limit:
        job[time_limit] = random.randint(4, 6)
    return job


def _schedule(random, seconds):
    policy = random.choice(["Forbid", "Forbid", "Replace", "Allow"])
    return {"everySeconds": seconds, "concurrencyPolicy": policy, "suspend": False}


def _pod(node, image, position, job):
    time_limit = next(
        (name for name in ("activeDeadlineSeconds", "attemptTimeoutSeconds") if name in job), "none"
    )
    env = [{"name": "POSITION", "value": position}, {"name": "TIME_LIMIT", "value": time_limit}]
    return {
        "spec": {"nodeName": node, "containers": [{"name": "main", "image": image, "env": env}]}
    }
