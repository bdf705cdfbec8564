"""Validates queue documents and converts them to protobuf messages."""

from typing import Any

from anvilmq_manifests import convert, validation
from anvilmq_manifests.specs import QueueSpec
from anvilmq_proto.v1.queue_service_pb2 import ApplyQueueRequest, Queue


class _BareSpec(QueueSpec, frozen=True, kw_only=True):
    name: str


def to_request(document: Any) -> ApplyQueueRequest:
    """Convert a manifest, a bare spec or protobuf JSON. Raises ManifestError if the document is
    invalid.
    """
    if validation.is_manifest(document):
        request = validation.from_manifest(document, "Queue", QueueSpec, _build)
        name_field = "metadata.name"
    elif "config" in document:
        queue = validation.from_proto_json(document, Queue(), ("queue", "config"))
        request, name_field = ApplyQueueRequest(queue=queue.queue, config=queue.config), "queue"
    else:
        spec = validation.decode(document, _BareSpec)
        request, name_field = _build(spec.name, spec), "name"
    validation.check_name(request.queue, name_field)
    return request


def _build(name: str, spec: QueueSpec) -> ApplyQueueRequest:
    if spec.queue_name is not None:
        validation.check_name(spec.queue_name, "queueName")
    return convert.queue(name, spec)
