"""Renders a pod for a dry run, with sample values in place of its references."""

from collections.abc import Mapping
from typing import Any, Final

from anvilmq_manifests import allowed_names, pod_references
from anvilmq_pods.attempt.rendering import pod_template
from anvilmq_pods.attempt.substitution import FORMATS, allowed_names_of, is_replaceable, split_image
from anvilmq_pods.handlers import Handler, Pool

_SAMPLE_UID: Final = "00000000-0000-0000-0000-000000000000"
_SAMPLE_QUANTITIES: Final = {
    "cpu": "100m",
    "memory": "128Mi",
    "ephemeral": "128Mi",
    "hugepages": "1Gi",
}


def sample_pod(pool: Pool, handler: Handler) -> dict[str, Any]:
    """Render a pod for a dry run. Raises Malformed.

    A dry run of the Job is not enough, because some admission policies check only pods.
    """
    template = pod_template(pool, handler, "")
    _fill_samples(template, handler)
    # A real pod belongs to a Job, which policies can require. Blocking its deletion would need
    # another permission.
    owner = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "name": pool.name,
        "uid": _SAMPLE_UID,
        "controller": True,
    }
    metadata = template["metadata"] | {
        "generateName": f"{pool.name}-",
        "namespace": pool.namespace,
        "ownerReferences": [owner],
    }
    for prefix in ("", "batch.kubernetes.io/"):
        metadata["labels"] |= {
            f"{prefix}job-name": pool.name,
            f"{prefix}controller-uid": _SAMPLE_UID,
        }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": template["spec"]}


def has_sample_values(handler: Handler) -> bool:
    """Return whether the dry-run pod from `sample_pod` has a made-up value in place of a reference.

    If so, a denial of the dry run proves nothing: an admission policy may reject only the made-up
    value, and still accept the real pods.
    """
    allowed = allowed_names_of(handler)
    for string in pod_references.strings_in(handler.pod, allowed):
        # A run chooses this name, such as a Secret's, from a list in `allowedNames`.
        if string.kind == "name":
            list_name = allowed_names.list_for(string.path)
            sample = allowed_names.sample(list_name, allowed)
            # A sample that is not literally in the list was made up to match a wildcard.
            if sample not in allowed[list_name]:
                return True
        elif string.kind in FORMATS:
            # The reference is in an image tag, a resource quantity, or a Secret or ConfigMap key.
            return True
    return False


def _fill_samples(template: dict[str, Any], handler: Handler) -> None:
    """Replace each reference that Kubernetes would reject with a sample value that it accepts.

    The template is changed in place. `string.holder` is the dict or list that has each string.
    """
    for string in pod_references.strings_in(template, allowed_names_of(handler)):
        key = string.path[-1]
        if string.kind == "image":
            repository, version = split_image(string, handler)
            sample_version = f"@sha256:{'0' * 64}" if "@" in version else ":sample"
            string.holder[key] = repository + sample_version
        elif string.kind == "name":  # The value must be in one of the lists in `allowedNames`.
            list_name = allowed_names.list_for(string.path)
            string.holder[key] = allowed_names.sample(list_name, allowed_names_of(handler))
        elif string.kind == "key" and is_replaceable(string, handler):
            string.holder[key] = "sample"  # This is the key of a Secret or ConfigMap.
        elif string.kind == "quantity" and is_replaceable(string, handler):
            string.holder[key] = _sample_quantity(string.container, resource=key)


def _sample_quantity(container: Mapping[str, Any], resource: str | int) -> Any:
    """Return a valid stand-in for a container's request or limit of a resource, such as "cpu"."""
    # A request cannot exceed its limit, so if either one has no reference, use it for both.
    for requests_or_limits in container["resources"].values():
        if not isinstance(requests_or_limits, dict):
            continue
        quantity = requests_or_limits.get(resource)
        if quantity is not None and "$(" not in str(quantity):
            return quantity
    resource_family, _, _ = str(resource).partition("-")  # Such as "hugepages" in "hugepages-2Mi".
    return _SAMPLE_QUANTITIES.get(resource_family, "1")
