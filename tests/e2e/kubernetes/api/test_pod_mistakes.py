"""The API server agrees with the local checks about which pods are invalid."""

import json

from tests.support.pod_mistakes import INVALID_PODS, VALID_PODS


def accepted(shared, pods):
    """Return the keys of the pods whose Jobs the API server accepts."""
    keys = {f"job.batch/pod-{number}": key for number, key in enumerate(pods)}
    jobs = [
        {
            "apiVersion": "batch/v1",
            "kind": "Job",
            "metadata": {"name": name.removeprefix("job.batch/")},
            "spec": {"template": {"spec": pods[key] | {"restartPolicy": "Never"}}},
        }
        for name, key in keys.items()
    ]
    listing = json.dumps({"apiVersion": "v1", "kind": "List", "items": jobs})
    # With a list, kubectl would validate on the client, and stop at the first mistake.
    result = shared.run(
        "create", "--dry-run=server", "--validate=false", "--output=name", "-f", "-", stdin=listing
    )
    return [keys[name] for name in result.stdout.split()]


def test_only_the_valid_pods_are_accepted(shared):
    assert accepted(shared, INVALID_PODS | VALID_PODS) == list(VALID_PODS)
