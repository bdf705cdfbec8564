"""Collects the pipelines and pod schedules of the README, the tutorials and examples/, with
substitutes.
"""

from anvilmq_manifests import parsing
from tests.e2e.docs import readme, snippets
from tests.support.manifests import BUSYBOX, container, resource, secret
from tools.cluster import commands, settings

RENDERED = {
    "examples/releases/chart/templates/migration.yaml": (
        "helm template chart examples/releases/chart --show-only=templates/migration.yaml"
    ),
    "examples/migration/shared-templates/billing/kustomization.yaml": (
        "kubectl kustomize examples/migration/shared-templates/billing"
    ),
    "examples/migration/shared-templates/shop/kustomization.yaml": (
        "kubectl kustomize examples/migration/shared-templates/shop"
    ),
}
"""The command that turns each of these files into manifests."""
SUBSTITUTES = {
    "registry.example.com/builders/go:1": "docker.io/library/busybox:1.37",
    "registry.example.com/builders/*": "docker.io/library/*",
    "registry.example.com/postgres:18": f"{BUSYBOX}\n            command: [sh, -c, 'trap exit TERM; httpd -f -p 5432 & wait']",
    "registry.example.com/shop/tests:1": f"{BUSYBOX}\n            command: [nc, -w1, 127.0.0.1, '5432']",
    '"registry.example.com/shop:1.14.0"': f'"{BUSYBOX}", command: [echo]',
    "registry.example.com/boto3:1": BUSYBOX,
    "command: [python, -c]": "command: [sh, -c, 'echo $AWS_ACCESS_KEY_ID $1 $2 $3 | tee -a /files/in > /dev/termination-log']",
    "sale.txt": "sales.txt",
}
"""Stand-ins for the fictional images, and the correction of the tutorial's deliberate mistake."""
API_ORIGIN = "http://anvilmq-dashboard:8080"
PARAMETERS = {
    "files": {"files": 6, "batch": 3},
    "import-catalogue": {"bucket": "s3://shop", "day": "2030-01-31"},
    "object-storage": {"bucket": "shop", "key": "rows"},
    "release": {"service": "api"},
    "report": {"rows": 42},
    "sales": {"day": "Monday"},
}
STARTED_BY_OTHERS = ("count-rows", "create-environment", "nightly-sales")
_ECHO = {
    "spec": {"containers": [container('cat "$ANVILMQ_PAYLOAD_FILE" > "$ANVILMQ_RESULT_FILE"')]}
}
SUPPLIED = [
    secret("mail", RECIPIENT="finance"),
    secret("push-eu", ACCOUNT="europe"),
    secret("object-storage", AWS_ACCESS_KEY_ID="key"),
    secret("start-report", Authorization="Bearer oracle"),
    resource(
        "WorkerPool",
        "catalogue",
        queues=["catalogue", "files", "images"],
        handlers=[
            {"name": name, "pod": _ECHO} for name in ("publish", "load", "split", "thumbnails")
        ],
    ),
]
"""The Secrets and the workers that the examples expect their reader to have."""


def plain_texts():
    """Return the YAML that needs no rendering, from each file or code block that has a pipeline or
    a pod schedule.
    """
    root = settings.ROOT
    files = [
        path
        for path in sorted(root.glob("examples/**/*.yaml"))
        if str(path.relative_to(root)) not in RENDERED
    ]
    texts = [path.read_text() for path in files]
    for page in [root / "README.md", *sorted(root.glob("docs/tutorial/*.md"))]:
        texts += [block.text for block in snippets.read(str(page)) if block.language == "yaml"]
    texts.append(readme.PIPELINE)
    return [text for text in texts if "kind: FlowTemplate" in text or _has_runnable_schedule(text)]


def _has_runnable_schedule(text):
    return "kind: JobScheduler" in text and ("pod:" in text or "flow:" in text)


def rendered_texts():
    return [commands.run(*command.split()) for command in RENDERED.values()]


def manifests(texts, api_origin):
    """Return the resources to apply. Schedules are suspended, and requests to the HTTP API go to
    `api_origin`.
    """
    collected = {}
    for number, text in enumerate(texts):
        for original, substitute in (SUBSTITUTES | {API_ORIGIN: api_origin}).items():
            text = text.replace(original, substitute)
        for manifest in parsing.parse(text.encode(), "example"):
            kind = manifest["kind"]
            if kind == "FlowRun":
                continue
            name = manifest["metadata"]["name"]
            if kind == "JobScheduler":
                manifest["spec"]["suspend"] = True
            manifest["metadata"] = {"name": name}
            if collected.get((kind, name), manifest) != manifest:
                name = f"{name}-{number}"  # Another example has this name.
                manifest["metadata"] = {"name": name}
            collected[kind, name] = manifest
    return [*collected.values(), *SUPPLIED]


def run_names(resources):
    """Return the name of each template and scheduler to start, in the form that
    `local_oracle.start` takes.
    """
    templates = [one["metadata"]["name"] for one in resources if one["kind"] == "FlowTemplate"]
    schedulers = [
        f"jobscheduler/{one['metadata']['name']}"
        for one in resources
        if one["kind"] == "JobScheduler"
    ]
    return [name for name in templates if name not in STARTED_BY_OTHERS] + schedulers
