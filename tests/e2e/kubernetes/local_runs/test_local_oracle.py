"""Every documented pipeline, and 50 generated pods, give the same outcomes in the cluster, on
Podman and on Docker.
"""

import contextlib
import json
import os
from concurrent.futures import ThreadPoolExecutor

import pytest
import yaml

from tests.e2e.kubernetes.local_runs import examples, local_oracle
from tests.e2e.kubernetes.receiver import Receiver

pytestmark = [pytest.mark.deployed, pytest.mark.thorough]
RUNS_AT_ONCE = 3


def outcomes(app, manifests, report):
    """Run every pipeline and schedule. Return the outcome of each job, and also write them to a
    file.
    """

    def run(name):
        run_id = local_oracle.start(app, name, examples.PARAMETERS.get(name))
        return {
            f"{name}:{path}": outcome
            for path, outcome in local_oracle.outcomes(app, run_id).items()
        }

    by_path = {}
    with ThreadPoolExecutor(RUNS_AT_ONCE) as threads:
        for jobs in threads.map(run, examples.run_names(manifests)):
            by_path |= jobs
    report.write_text(yaml.safe_dump(by_path))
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
    texts = [*examples.plain_texts(), *examples.rendered_texts()]
    # No outcome depends on speed, so the engines work at once. After a failure, closing the apps
    # ends the threads.
    with ThreadPoolExecutor(3) as threads, contextlib.ExitStack() as stack:
        api = stack.enter_context(Receiver())
        # The generated pods take longest, so they start first.
        manifests = [
            *local_oracle.generated(range(first, first + 50)),
            *examples.manifests(texts, api.url("")),
        ]
        docker = stack.enter_context(local_oracle.docker_with_images())
        engines = {
            "cluster": local_oracle.in_cluster(kubectl, manifests),
            "own": local_oracle.on_laptop(tmp_path / "own", manifests),
            "docker": local_oracle.on_laptop(tmp_path / "docker", manifests, docker),
        }
        runs = {}
        for name, engine in engines.items():
            runs[name] = threads.submit(
                outcomes, stack.enter_context(engine), manifests, tmp_path / f"{name}.yaml"
            )
        expected, on_own_engine, on_docker = (run.result() for run in runs.values())
    print(f"compared {len(expected)} jobs; the outcomes and the local logs are in {tmp_path}")
    found = {
        "own engine": differences(expected, on_own_engine),
        "Docker": differences(expected, on_docker),
    }
    assert found == {"own engine": {}, "Docker": {}}, yaml.safe_dump(found, width=1_000)
    requests = [
        (request.path, request.authorization, json.loads(request.body)) for request in api.requests
    ]
    assert (
        requests
        == [
            (
                "/api/v1/templates/report/runs?keyHeader=AnvilMQ-Job-Id",
                "Bearer oracle",
                {"rows": 42},
            )
        ]
        * 3
    )
