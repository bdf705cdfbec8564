"""The API group and kinds of the custom resources, and the parsing of their specs."""

from collections.abc import Mapping
from typing import Any, Final

import msgspec

from anvilmq_manifests.specs import TemplateRef

GROUP: Final = "anvilmq.io"
VERSION: Final = "v1alpha1"
API_VERSION: Final = f"{GROUP}/{VERSION}"
BROKER: Final = "Broker"
JOB_SCHEDULER: Final = "JobScheduler"
FLOW_TEMPLATE: Final = "FlowTemplate"
FLOW_RUN: Final = "FlowRun"
QUEUE: Final = "Queue"
WORKER_POOL: Final = "WorkerPool"
SECRET: Final = "Secret"
CONFIG_MAP: Final = "ConfigMap"


class Malformed(ValueError):
    """The spec is invalid in a way that the CRD schema should have caught. The message names the
    field.
    """


def parse[T](spec: Mapping[str, Any], type: type[T]) -> T:
    """Convert a spec to the given type. Raises Malformed if it is invalid."""
    try:
        return msgspec.convert(spec, type)
    except msgspec.ValidationError as error:
        raise Malformed(f"spec: {error}") from None


class RunTemplateRef(TemplateRef, frozen=True):
    """The template of a FlowRun, and the version that it must have."""

    version: str = ""


class RunSpec(msgspec.Struct, frozen=True, rename="camel"):
    """A FlowRun's spec."""

    template_ref: RunTemplateRef
    params: dict[str, Any] = msgspec.field(default_factory=dict)
    ttl_seconds_after_finished: int | None = None
    deletion_policy: str = "Cancel"
