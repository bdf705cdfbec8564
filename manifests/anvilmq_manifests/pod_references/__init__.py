"""References in the pod of a step, such as `$(params.day)` in the value of a variable.

The broker never sees a pod. The converter therefore copies each reference into a reserved object in
the step's data, where the broker resolves it like any other. The runner takes that object out
again, and fills in the pod from it.
"""

from anvilmq_manifests.pod_references.advice import (
    Unreplaced,
    pool_warnings,
    rejection_remedy,
    scheduler_warnings,
)
from anvilmq_manifests.pod_references.locating import (
    REFERENCE,
    TAGGED_IMAGE,
    PodString,
    is_data,
    strings_in,
)
from anvilmq_manifests.pod_references.payload import RESERVED, TEXT_HEADER, attach, detach, digest
from anvilmq_manifests.pod_references.planning import (
    Plan,
    data_of,
    plan,
    steps_with_used_results,
    with_dependencies,
)

__all__ = [
    "REFERENCE",
    "RESERVED",
    "TAGGED_IMAGE",
    "TEXT_HEADER",
    "Plan",
    "PodString",
    "Unreplaced",
    "attach",
    "data_of",
    "detach",
    "digest",
    "is_data",
    "plan",
    "pool_warnings",
    "rejection_remedy",
    "scheduler_warnings",
    "steps_with_used_results",
    "strings_in",
    "with_dependencies",
]
