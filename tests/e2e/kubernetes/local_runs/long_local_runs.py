"""Every documented pipeline, and 50 generated pods, give the same outcomes in the cluster, on Podman and on Docker."""

import os

import pytest
import yaml

from anvilmq.manifests import parsing
from tests.e2e.docs import snippets
from tests.e2e.kubernetes.local_runs import generated_pods, local_oracle
from tests.support.manifests import BUSYBOX, secret
from tools.cluster import settings

pytestmark = pytest.mark.deployed
EXAMPLES = settings.ROOT / "examples"
FILES = [
    *sorted((EXAMPLES / "pipelines").glob("*.yaml")),
    *(
        EXAMPLES / f"migration/{name}.yaml"
        for name in ("build", "database-sidecar", "either-branch", "object-storage", "run-id")
    ),
    EXAMPLES / "migration/shared-templates/base/greet.yaml",
    EXAMPLES / "kubernetes/graph.yaml",
    EXAMPLES / "releases/manifests/migration/migrate.yaml",
]
PAGES = ["README.md", "docs/tutorial/kubernetes.md", "docs/tutorial/pipeline.md"]
SUBSTITUTES = {
    "registry.example.com/builders/go:1": "docker.io/library/busybox:1.37",
    "registry.example.com/builders/*": "docker.io/library/*",
    "registry.example.com/postgres:18": f"{BUSYBOX}\n            command: [sh, -c, 'trap exit TERM; httpd -f -p 5432 & wait']",
    "registry.example.com/shop/tests:1": f"{BUSYBOX}\n            command: [nc, -w1, 127.0.0.1, '5432']",
    '"registry.example.com/shop:1.14.0"': f'"{BUSYBOX}", command: [echo]',
    "registry.example.com/boto3:1": BUSYBOX,
    "command: [python, -c]": "command: [sh, -c, 'echo $AWS_ACCESS_KEY_ID $1 $2 $3 | tee -a /files/in > /dev/termination-log']",
}
"""Stand-ins for the fictional images."""
PARAMETERS = {
    "files": {"files": 6, "batch": 3},
    "object-storage": {"bucket": "shop", "key": "rows"},
    "release": {"service": "api"},
    "sales": {"day": "Monday"},
}
NESTED_ONLY = ("count-rows", "create-environment", "nightly-sales")
SECRETS = [
    secret("mail", RECIPIENT="finance"),
    secret("push-eu", ACCOUNT="europe"),
    secret("object-storage", AWS_ACCESS_KEY_ID="key"),
]


def documented():
    """Return the manifests of the examples, the README and the tutorials. Schedules run only when they are started."""
    texts = [path.read_text() for path in FILES]
    texts += [block.text for page in PAGES for block in snippets.read(page) if block.language == "yaml"]
    manifests = {}
    for text in texts:
        for original, substitute in SUBSTITUTES.items():
            text = text.replace(original, substitute)
        for manifest in parsing.parse(text.replace("sale.txt", "sales.txt").encode(), "example"):
            if manifest["kind"] == "JobScheduler":
                manifest["spec"]["suspend"] = True
            if manifest["kind"] != "FlowRun":
                manifests[manifest["kind"], manifest["metadata"]["name"]] = manifest
    return list(manifests.values())


def outcomes(app, manifests):
    names = [one["metadata"]["name"] for one in manifests if one["kind"] == "FlowTemplate"]
    names = [name for name in names if name not in NESTED_ONLY]
    names += [f"jobscheduler/{one['metadata']['name']}" for one in manifests if one["kind"] == "JobScheduler"]
    by_path = {}
    for first in range(0, len(names), 4):
        runs = {name: local_oracle.start(app, name, PARAMETERS.get(name)) for name in names[first : first + 4]}
        for name, run_id in runs.items():
            by_path |= {f"{name}:{path}": outcome for path, outcome in local_oracle.outcomes(app, run_id).items()}
    return by_path


def differences(expected, actual):
    return {
        path: [expected.get(path), actual.get(path)]
        for path in expected | actual
        if expected.get(path) != actual.get(path)
    }


@pytest.mark.timeout(3_600)
def test_local_runs_match_the_cluster(kubectl, tmp_path):
    local_oracle.provide_images()
    first = int(os.environ.get("ANVILMQ_TEST_SEED", "100"))
    manifests = [*documented(), *SECRETS, *local_oracle.generated(range(first, first + 50))]
    with local_oracle.in_cluster(kubectl, manifests) as app:
        expected = outcomes(app, manifests)
    (tmp_path / "cluster.yaml").write_text(yaml.safe_dump(expected))
    with local_oracle.on_laptop(tmp_path / "own", manifests) as app:
        on_own_engine = outcomes(app, manifests)
    with (
        local_oracle.docker_with_images() as environment,
        local_oracle.on_laptop(tmp_path / "docker", manifests, environment) as app,
    ):
        on_docker = outcomes(app, manifests)
    print(f"compared {len(expected)} jobs")
    found = {"own engine": differences(expected, on_own_engine), "Docker": differences(expected, on_docker)}
    for seed in filter(generated_pods.may_differ_on_podman, range(first, first + 50)):
        found["own engine"].pop(f"generated:pod{seed}", None)
    assert found == {"own engine": {}, "Docker": {}}, yaml.safe_dump(found, width=1_000)
