"""Builds the manifests that use a release's new fields, and finds the fields that they omit."""

import json
import re

from tests.compatibility import interfaces
from tests.e2e.kubernetes import pools
from tests.e2e.kubernetes.resources import resource

_SET_BY_OPERATOR = tuple(
    f"WorkerPool/v1alpha1.spec.handlers.[].{name}" for name in ("workspace", "allowedNames")
)


def pod(script, **variables):
    env = [{"name": name, "value": value} for name, value in variables.items()]
    return {
        "spec": {
            "containers": [pools.container(script, env=env)],
            "terminationGracePeriodSeconds": 1,
        }
    }


def template(name, *steps, **spec):
    return resource("FlowTemplate", name, {"steps": list(steps), **spec})


def baseline(commit):
    return interfaces.released_facts("crds", until=commit)


def new_fields(before, after):
    """Return the fields that users can set only in the second schema, and the new values of the
    other fields.
    """
    added = [
        re.fullmatch(r'(\w+/v1alpha1\.spec\S+)( accepts ".*")?', fact) for fact in after - before
    ]
    new = {match[0] for match in added if match and (not match[2] or match[1] in before)}
    return {fact for fact in new if not fact.startswith(_SET_BY_OPERATOR)}


def used_fields(manifests):
    return {
        fact for item in manifests for fact in _facts(f"{item['kind']}/v1alpha1.spec", item["spec"])
    }


def _facts(path, value):
    """Yield the fields and the strings of a manifest, in the form that the baselines use."""
    yield path
    if isinstance(value, str):
        yield f"{path} accepts {json.dumps(value)}"
    elif isinstance(value, list):
        yield from (fact for item in value for fact in _facts(f"{path}.[]", item))
    elif isinstance(value, dict):
        yield from (fact for name, item in value.items() for fact in _facts(f"{path}.{name}", item))
