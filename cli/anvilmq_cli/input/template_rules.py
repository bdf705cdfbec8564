"""Checks and renders flow templates with the broker's own code, but without a running broker."""

from collections.abc import Iterator
from contextlib import contextmanager

from anvilmq_broker.gateway import offline
from anvilmq_manifests.specs import ManifestError
from anvilmq_proto.v1 import flow_template_service_pb2 as pb
from anvilmq_proto.v1 import types_pb2


def check(template: pb.FlowTemplate) -> None:
    """Raise ManifestError for the template's first error."""
    with as_manifest_error():
        offline.check_template(template)


def render(template: pb.FlowTemplate, parameters_json: str, at_ms: int) -> types_pb2.FlowNode:
    """Substitute the parameters and the time of a run. Raises ManifestError on failure."""
    with as_manifest_error():
        return offline.render_template(template, parameters_json, at_ms)


@contextmanager
def as_manifest_error() -> Iterator[None]:
    """Convert the broker's rejection of a definition."""
    try:
        yield
    except offline.Rejected as error:
        field, message = error.rejection.field, error.rejection.message
        # The message of a job's own error starts with only the last part of its path.
        head, _, problem = message.partition(": ")
        raise ManifestError(
            f"{field}: {problem}" if problem and field.endswith(head) else message
        ) from error
